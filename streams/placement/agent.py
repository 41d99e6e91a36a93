"""The Faust agent `place_tasks`: reads `dwcp.tasks`, writes `dwcp.placements`.

Both topics are compacted, by the name of a graph. Every node follows both; the one that holds
partition 0 looks at graphs when they change and after an interval. What else it needs it reads when
it looks: the placement as it stands, which an operator may have changed, and what links carry.
"""

import asyncio
import functools
import json
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

import structlog

from connectors.follower import Follower, Update
from connectors.log import Headers, Log, LogRecord, NewRecord
from connectors.records import records_until
from connectors.retries import Retries
from connectors.supervisor import in_module, supervised
from schemas.errors import (
    EventError,
    PlannerError,
    TaskGraphError,
)
from schemas.registry import Record, decode_event, encode_event
from streams import topics
from streams.links.questions import AskCapacity, Question, unknown_capacity
from streams.placement.decide import (
    FIGURE_TOLERANCES,
    REFUSED_EXIT_CODE,
    assumed_links,
    placement,
    regions_of,
)
from streams.placement.graph import Links, check_regions
from streams.placement.placements import Placements
from streams.placement.rates import LinkRates, link_rates
from streams.placement.readers import from_record
from streams.placement.rebalance import START_OVERHEAD, Rebalance, rebalance, resume
from streams.placement.submitted import SPLIT_CYCLES_HEADER, submitted_graph
from streams.state.records.dead_letter_writer import DeadLetterWriter
from streams.state.records.dead_letters import Place

log = structlog.get_logger(__name__)

TICK_S: Final = 5.0
DECISION_S: Final = 300.0
_ROUTINE_PROBE_S: Final = 3_600.0  # between probes for graphs that have not changed
_FORECASTS_READ: Final = 5_000
_BUDGET_SHARE: Final = 0.5  # the rest is for operators and moves
_ASSUMED_HEADER: Final = "dwcp-assumed-links"  # the value's schema has no field for them


class _OvertakenError(Exception):
    """A decision is out of date before it is written; the graph stays due."""


class Placing(NamedTuple):
    """What the agent needs of its node.

    Attributes:
        regions: Where tasks run if their graph does not say so, ours first; they may change.
        log: The region's log.
        letters: Takes records that are no graph, or one that cannot be placed.
        is_ours: Tells whether this node is the one that places.
        interval_s: Time between looks at a graph that does not change.
        rebalance_above: Overhead above which tasks move.
        unreachable: Returns the regions that this node has no contact with now.
        ask_capacity: Tells what the link to a peer can carry, after a probe if need be.
    """

    regions: Sequence[str]
    log: Log
    letters: DeadLetterWriter
    is_ours: Callable[[], bool]
    interval_s: float = 600.0
    rebalance_above: float = START_OVERHEAD
    unreachable: Callable[[], Iterable[str]] = tuple
    ask_capacity: AskCapacity = unknown_capacity


def add_placement(app: Any, placing: Placing) -> Placements:
    """Add the agent to a Faust app that is not started; returns what it knows, for a page."""
    placements = Placements(placing.interval_s)
    placements.is_caught_up = False
    updates = app.channel()
    looking = asyncio.Lock()
    has_graphs = asyncio.Event()
    look_retries = Retries("placement.later", on=Exception)  # a graph stays due until it is decided
    graph_retries = Retries("placement.graph_not_taken", on=Exception)

    async def look() -> None:
        with in_module("placement"), look_retries.attempt():
            placements.learn_unreachable(placing.unreachable(), time.monotonic())
            async with looking:
                await look_at_due(placements, placing)

    async def place_tasks(stream: Any) -> None:
        """Keep each submitted graph. The node with partition 0 then places those that are due."""
        async for update in stream:
            with in_module("placement"):
                async with looking:
                    for record in update.records:
                        take = functools.partial(take_graph, placements, placing, record)
                        await graph_retries.until_done(take)
                    placements.is_caught_up = update.is_caught_up
            if update.is_caught_up and placements.graphs:
                has_graphs.set()
            await look()

    async def hand_over(update: Update) -> None:
        is_empty = update.is_first and update.is_caught_up and not update.records
        placements.is_caught_up |= is_empty  # which reaches no agent
        for part in _record_by_record(update):
            await updates.send(value=part)

    async def read_tasks() -> None:
        await Follower(placing.log, topics.TASKS, on=Exception).run(hand_over)

    async def read_placements() -> None:
        await has_graphs.wait()  # most nodes never have one, and save the fetches
        take = functools.partial(take_placements, placements)
        await Follower(placing.log, topics.PLACEMENTS, on=Exception).run(take)

    app.agent(updates, name="place_tasks")(place_tasks)
    app.task(supervised(read_tasks))
    app.task(supervised(read_placements))
    app.timer(interval=TICK_S)(supervised(look))
    return placements


def _record_by_record(update: Update) -> Iterator[Update]:
    """Split an update, because the agent's metrics count graphs."""
    for record in update.records[:-1]:
        yield update._replace(records=[record], is_caught_up=False)
    if update.records or not update.is_first:  # a transaction's marker may end the topic
        yield update._replace(records=update.records[-1:])


async def take_graph(placements: Placements, placing: Placing, record: LogRecord) -> None:
    """Keep a graph; what cannot be placed goes to the dead letters, by the node that places."""
    placements.next_offset = record.offset + 1
    try:
        key, value = _key(record), record.value
        graph = None if value is None else await checked_graph(placing, value, key, record.headers)
        placements.learn(graph["name"] if graph else key, graph)
    except (EventError, TaskGraphError) as error:
        if placing.is_ours():
            place = Place(topics.TASKS, 0, record.offset)
            await placing.letters.write_dead_letter(placing.regions[0], place, record, error)


async def take_placements(placements: Placements, update: Update) -> None:
    """Keep what a node or an operator has decided, so that every node can show it."""
    for name, record in {_key(record): record for record in update.records}.items():
        placements.learn_placement(name, await asyncio.to_thread(_event, record, "Placement"))


async def write_graph(log_: Log, graph: Record) -> None:
    """Append a checked graph, as Avro."""
    fields = dict(graph)
    headers = (SPLIT_CYCLES_HEADER,) if fields.pop("split_cycles", False) else ()
    record = NewRecord(graph["name"].encode(), encode_event("TaskGraph", fields), headers)
    await log_.append(topics.TASKS, 0, [record])


async def delete_graph(log_: Log, name: str) -> bool:
    """Write tombstones for a graph and its placement; return whether either was there."""
    both = topics.TASKS, topics.PLACEMENTS
    newest = [await _newest_record(log_, topic, name) for topic in both]
    if not any(record and record.value for record in newest):
        return False
    for topic in both:
        await log_.append(topic, 0, [NewRecord(name.encode(), None)])
    return True


async def checked_graph(
    placing: Placing, value: bytes, key: str = "", headers: Headers = ()
) -> Record:
    """Return a submitted graph if it can be placed; raises as `submitted_graph` does."""
    record = await asyncio.to_thread(submitted_graph, value, key, headers)
    graph = await asyncio.to_thread(from_record, record)
    check_regions(graph, regions_of(graph, placing.regions))
    return record


async def look_at_due(placements: Placements, placing: Placing) -> None:
    """Decide about each graph that is due, if that is ours to do; raises LogError."""
    for name in placements.due(time.monotonic()):
        if not placing.is_ours():
            return
        try:
            found = await decide_on(placements, placing, name)
            placements.troubles.pop(name, None)
        except _OvertakenError:
            continue
        except PlannerError as error:
            log.warning("placement.failed", graph=name, error=str(error))
            placements.troubles[name] = error
            found = None
        placements.looked(name, time.monotonic(), found)


async def decide_on(placements: Placements, placing: Placing, name: str) -> Record | None:
    """Place or rebalance a graph, and write it down where that changes anything.

    Raises:
        LogError: The log cannot be read or written now.
        PlannerError: The planner gave no answer.
    """
    stored = await _newest_record(placing.log, topics.PLACEMENTS, name)
    placed = _event(stored, "Placement") if stored else None
    if placed is not None:
        placements.newest[name] = placed
    graph = placements.graphs[name]
    rates = await _rates_for(placing, graph, is_submitted=placements.is_submitted(name))
    request = {
        "graph": graph,
        "regions": placing.regions,
        "rates": rates.rows,
        "limits": rates.limits,
        "measured": rates.measured,
        "assumed_links": placed["assumed_links"] if placed else None,
        "placed": placed["assignment"] if placed else {},
        "figures": {key: placed[key] for key in FIGURE_TOLERANCES} if placed else {},
        "down": sorted(placements.down),
        "is_moving": placements.is_moving(name),
        "rebalance_above": placing.rebalance_above,
        "now_ms": time.time_ns() // 1_000_000,
    }
    found = await _decide(request)
    if found is not None:
        if await _is_overtaken(placements, placing.log, name, stored):
            raise _OvertakenError
        await write_placement(placing.log, found)
        moves = len(found["moves"])
        log.info("placement", graph=name, reason=found["reason"], moves=moves, lif=found["lif"])
    return found


async def _is_overtaken(
    placements: Placements, log_: Log, name: str, stored: LogRecord | None
) -> bool:
    """Tell whether a graph was deleted, or placed by an operator, while we decided."""
    submitted = await _newest_record(log_, topics.TASKS, name, placements.next_offset)
    if submitted is not None and submitted.value is None:
        return True
    after = stored.offset + 1 if stored else 0
    return await _newest_record(log_, topics.PLACEMENTS, name, after) is not None


async def _newest_record(log_: Log, topic: str, name: str, offset: int = 0) -> LogRecord | None:
    """Return the last record of a key, from an offset on."""
    starts, ends = await log_.start_offsets(topic), await log_.end_offsets(topic)
    newest = None
    async for _, record in records_until(log_, topic, {0: max(starts[0], offset)}, ends):
        if _key(record) == name:
            newest = record
    return newest


def _key(record: LogRecord) -> str:
    return (record.key or b"").decode(errors="replace")


async def propose(log_: Log, now_ms: int) -> dict[str, tuple[Rebalance, Record]]:
    """Look for moves in every placed graph, however small the overhead; for an operator.

    Returns:
        What was found, and the `Placement` that carries it out.

    Raises:
        LogError: The log cannot be read.
    """
    if not await log_.inspect_topics([topics.TASKS]):  # placement has never been on
        return {}
    graphs = await newest_events(log_, topics.TASKS, "TaskGraph")
    placements = await newest_events(log_, topics.PLACEMENTS, "Placement")
    forecasts = await _recent_forecasts(log_)
    rates = link_rates(forecasts, {}, now_ms)
    links = Links.measured(rates.rows)
    found = {}
    for name in sorted(graphs.keys() & placements.keys()):
        graph, placed = from_record(graphs[name]), placements[name]["assignment"]
        pins = {task.region for task in graph.tasks} | {file.region for file in graph.files}
        regions = regions_of(graph, sorted({*placed.values(), *filter(None, pins)}))
        moves = rebalance(graph, resume(graph, regions, links, placed), links, above=0.0)
        record = placement(graph, moves.after, "operator", placed, now_ms)
        found[name] = moves, record | {"assumed_links": assumed_links(moves.after, rates.measured)}
    return found


async def write_placement(log_: Log, record: Record) -> None:
    """Append a `Placement`: whoever runs the tasks follows it."""
    fields = dict(record)
    headers = ((_ASSUMED_HEADER, json.dumps(fields.pop("assumed_links", None)).encode()),)
    value = encode_event("Placement", fields)
    await log_.append(topics.PLACEMENTS, 0, [NewRecord(record["graph"].encode(), value, headers)])


async def _decide(request: Record) -> Record | None:
    """Run `streams.placement.decide` in a process of its own."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-P", "-m", "streams.placement.decide"),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
    )
    try:
        async with asyncio.timeout(DECISION_S):
            written, _ = await process.communicate(json.dumps(request).encode())
    except TimeoutError as error:
        raise PlannerError(f"no answer within {DECISION_S:.0f} s: split the graph") from error
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    if process.returncode == REFUSED_EXIT_CODE:
        refusal = PlannerError(json.loads(written))
        raise refusal.logged_as("it cannot be placed: GET /placements/GRAPH says why")
    if process.returncode:
        raise PlannerError(f"it ended with code {process.returncode}; its trace is on stderr")
    found: Record | None = json.loads(written)
    return found


async def newest_events(log_: Log, topic: str, name: str) -> dict[str, Record]:
    """Return the newest event of each key of a compacted topic.

    Raises:
        LogError: It cannot be read.
    """
    newest: dict[str, Record] = {}
    starts, ends = await log_.start_offsets(topic), await log_.end_offsets(topic)
    async for _, record in records_until(log_, topic, starts, ends):
        key = _key(record)
        event = _event(record, name)
        if event is not None:
            newest[key] = event
        else:
            newest.pop(key, None)
    return newest


async def _rates_for(placing: Placing, graph: Record, *, is_submitted: bool) -> LinkRates:
    """Ask for the links from our region to the others that a graph may run in."""
    ours, *peers = placing.regions
    usable = [region["name"] for region in graph["regions"]] or placing.regions
    file_bytes = sum(file["size_bytes"] for file in graph["files"])
    state_bytes = sum(task["state_bytes"] for task in graph["tasks"])
    question = Question(transfer_bytes=file_bytes + state_bytes, budget_share=_BUDGET_SHARE)
    if not is_submitted:
        question = question._replace(max_age_s=_ROUTINE_PROBE_S)
    answers = {
        (ours, peer): await placing.ask_capacity(peer, question)
        for peer in peers
        if ours in usable and peer in usable
    }
    forecasts = await _recent_forecasts(placing.log)
    capacities = {link: answer.capacity for link, answer in answers.items()}
    earlier = {
        link: rate for link, answer in answers.items() if (rate := answer.last_measured_bytes_s)
    }
    limits = [(*link, rate) for link, answer in answers.items() if (rate := answer.limit_bytes_s)]
    rates = link_rates(forecasts, capacities, time.time_ns() // 1_000_000, earlier)
    return rates._replace(limits=limits)


async def _recent_forecasts(log_: Log) -> list[Record]:
    """Read only the topic's end: a saturated link adds a record every second."""
    starts = await log_.start_offsets(topics.FORECASTS)
    ends = await log_.end_offsets(topics.FORECASTS)
    recent = {0: max(starts[0], ends[0] - _FORECASTS_READ)}
    records = records_until(log_, topics.FORECASTS, recent, ends)
    newest = {record.key: record async for _, record in records}
    return [event for record in newest.values() if (event := _event(record, "Forecast"))]


def _event(record: LogRecord, name: str) -> Record | None:
    """Return an event of this kind; whatever else may stand there is passed over."""
    try:
        if name == "TaskGraph":
            return submitted_graph(record.value or b"", _key(record), record.headers)
        found, event = decode_event(record.value or b"")
    except (EventError, TaskGraphError):
        return None
    if found == "Placement":
        event["assumed_links"] = _assumed_links(record.headers)
    return event if found == name else None


def _assumed_links(headers: Headers) -> list[list[str]] | None:
    """Return None for a placement without this header, such as another tool's."""
    try:
        links = json.loads(dict(headers).get(_ASSUMED_HEADER) or b"")
        return [[str(source), str(target)] for source, target in links]
    except (TypeError, ValueError):
        return None
