"""Carries out `dwcp mirror promote` and `dwcp mirror reverse`."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from connectors.log import TopicPartition
from connectors.timing import now_s, wall_ms
from schemas.errors import InvalidChangeError, LogError, LogUnavailableError
from streams.links.io.queries import Json, QueryError
from streams.mirror.cutover.answers import (
    NotCopied,
    TopicPromotion,
    TopicReversal,
    UnreplicatedRange,
)
from streams.mirror.cutover.commit_markers import promotion_notes
from streams.mirror.cutover.journal import AbortedError, Journal
from streams.mirror.cutover.promotion import (
    PromotionReport,
    SourceEnds,
    acl_warnings,
    promotion_report,
)
from streams.mirror.cutover.report import KEYS_NAMED
from streams.mirror.cutover.reversal import ReversalPlan, Reverser
from streams.mirror.inspection.inspector import Inspector, LogRange
from streams.mirror.model.copy_status import CATCHING_UP, UP
from streams.mirror.model.problems import Cause
from streams.mirror.model.retention import policies
from streams.mirror.model.topic_rows import TopicRow
from streams.mirror.positions.records import Position
from streams.mirror.rules.rule import Rule
from streams.mirror.rules.rules import Rules, match_rules, selection
from streams.mirror.rules.store import RuleStore
from streams.topics import SERVICE_LOGS

QUIET_S: Final = 2.0  # for which the source must not have grown
BEGIN_S: Final = 20.0  # for reversed partitions to store their first position
POLL_S: Final = 0.5
ANSWER_S: Final = 8.0  # a lost region must not hold up a forced promotion for long

Status = Callable[[], Awaitable[list[TopicRow]]]
"""Returns the rows of all nodes."""


class Order(NamedTuple):
    """What the operator asked for; `topic` is a name, a glob, or the pattern of a rule."""

    source: str
    topic: str
    force: bool = False
    dry_run: bool = False
    only: Collection[str] = ()  # narrows `topic` to these names
    confirm: Callable[[], Awaitable[None]] | None = None  # raises if its cutover was aborted
    ends_cutover: bool = False
    taken_back: Collection[str] = ()  # see `Departures.take_back`
    unreversed: Collection[str] = ()  # see `unreversed_topics`
    may_be_empty: bool = False  # no topic of the user is mirrored from `source`

    @property
    def unmirrored(self) -> set[str]:
        """The topics of a promotion that only need their fence lifted."""
        return {*self.taken_back, *self.unreversed}

    def goes_ahead(self, problems: Sequence[str]) -> bool:
        """Tell whether anything is to be changed."""
        return not self.dry_run and (self.force or not problems)


async def promotable(
    store: RuleStore, reverser: Reverser, source: str, text: str, rows: Sequence[TopicRow]
) -> dict[str, Rule]:
    """Return the same-named mirror topics of a command's argument, promoted or not.

    Raises:
        InvalidChangeError: There is none, or a node is too old to promote.
    """
    names = await reverser.same_named(source, text)
    # A topic that has no mirror topic yet is the one that lacks the most.
    selected = selection(store.rules.of(source), text)
    unfilled = (
        row["topic"]
        for row in rows
        if row["from"] == source and row["partitions"] and row["cause"] != Cause.REFUSED
    )
    names = sorted({*names, *filter(selected.matches, unfilled)})
    rules = match_rules(store.rules.of(source), names)
    rules = {name: rule for name, rule in rules.items() if rule.same_name}
    if not rules:
        remedy = (
            f"no such topic is mirrored from {source} with --same-name; "
            "other mirror topics need no promotion, and service logs have `dwcp log promote`"
        )
        raise InvalidChangeError("topic", text, remedy)
    store.require_current_nodes("topic", text)
    return rules


def unreversed_topics(journal: Journal, rules: Rules, order: Order) -> list[str]:
    """Return an order's topics that a failback has fenced here, but does not mirror back yet."""
    selects = selection(rules.of(order.source), order.topic).matches
    records = journal.cutovers(order.source).values()
    names = {name for record in records for name in record.unreversed if selects(name)}
    if order.only:
        names.intersection_update(order.only)
    return sorted(name for name in names if not rules.source_of(name))


async def promote(
    store: RuleStore,
    reverser: Reverser,
    order: Order,
    status: Status,
    settle: Callable[[], Awaitable[None]],
) -> TopicPromotion:
    """Stop mirroring same-named topics for good; `settle` is `Settler.settle_region`.

    Raises:
        InvalidChangeError: There is no such mirror topic.
        LogError: This region's Kafka is unavailable, or a mirrored record may still be committed.
    """
    source = order.source
    inspector = reverser.inspector
    await store.catch_up()
    rules = await _selected_rules(store, reverser, order, await status())
    topics = [*rules]
    earlier = _ends(await _source_partitions(inspector, source, topics))

    async def check() -> PromotionReport:
        rows = [row for row in await status() if row["from"] == source and row["topic"] in topics]
        at_source = await _source_partitions(inspector, source, topics) if earlier else []
        doubts = await reverser.doubts(source, at_source)
        return promotion_report(topics, rows, earlier, _ends(at_source), doubts)

    await asyncio.sleep(QUIET_S if earlier else 0)
    report = await check()
    pending = [name for name in topics if not rules[name].promoted]
    # A repeated command settles again: the first may have failed at that.
    if topics and order.goes_ahead(report.problems if pending else ()):
        await _store_promotion(store, order, pending, settle)
        pending = []
        report = await check()  # a late producer may have written meanwhile
    promotion: TopicPromotion = {
        "topic": order.topic,
        "from": source,
        "to": inspector.region,
        "topics": topics,
        "promoted": not pending,
        "problems": report.problems,
        "warnings": report.warnings + acl_warnings(rules.values(), inspector.region),
        "notes": promotion_notes(rules, await reverser.positions(source)),
        "not_copied": report.not_copied,
    }
    await _add_unmirrored(promotion, inspector, order)
    has_logs = any(rule.topic.startswith(SERVICE_LOGS) for rule in store.rules.of(source))
    if has_logs and order.force and order.topic == "*":
        command = f"dwcp log promote --all --from {source} --to {inspector.region}"
        promotion["notes"].append(f"service logs are not included: use `{command}`")
    return promotion


async def _selected_rules(
    store: RuleStore, reverser: Reverser, order: Order, rows: Sequence[TopicRow]
) -> dict[str, Rule]:
    try:
        rules = await promotable(store, reverser, order.source, order.topic, rows)
    except InvalidChangeError:
        if order.unmirrored or (order.may_be_empty and not order.only):
            return {}
        raise
    selected = {name: rule for name, rule in rules.items() if not order.only or name in order.only}
    if not (selected or order.unmirrored):
        raise InvalidChangeError("only", order.only, f"name topics that {order.topic} selects")
    return selected


async def _store_promotion(
    store: RuleStore, order: Order, topics: Sequence[str], settle: Callable[[], Awaitable[None]]
) -> None:
    if order.confirm is not None:
        await order.confirm()
    await store.save(
        replace(store.rules.covering(order.source, name), paused=True, promoted=True)
        for name in topics
    )
    try:
        await settle()
    except LogError as error:
        text = "the promotion is stored, but mirrored records may still arrive"
        remedy = "repeat the command, and start no producer before it succeeds"
        raise LogUnavailableError(f"{text} ({error}): {remedy}") from error


async def _add_unmirrored(promotion: TopicPromotion, inspector: Inspector, order: Order) -> None:
    source = order.source
    if unmeasured := sorted(order.unmirrored.difference(promotion["topics"])):
        promotion["not_copied"] += [
            NotCopied(
                topic=row["topic"], partition=row["partition"], from_offset=None, offsets=None
            )
            for row in await inspector.partitions(inspector.region, unmeasured)
        ]
    if order.taken_back:
        note = f"this ends the cutover to {source}: whatever was written there is stranded"
        promotion["notes"].append(note)
    promotion["warnings"] += (
        f"{name} was not mirrored back yet, so it lacks all that was written in {source}"
        for name in order.unreversed
    )
    promotion["topics"] = sorted({*promotion["topics"], *order.unmirrored})
    if order.unmirrored and order.dry_run:
        promotion["promoted"] = False


async def reverse(
    store: RuleStore,
    reverser: Reverser,
    order: Order,
    status: Status,
    has_old_nodes: Callable[[], Awaitable[bool]] | None = None,
) -> TopicReversal:
    """Mirror topics that were promoted in another region back into their originals here.

    `has_old_nodes` tells whether a node of this region may run a release before 0.5.0.

    Raises:
        InvalidChangeError: They are not promoted, or share no past with the topics here.
        LogError: A Kafka is unavailable, or there is no link.
    """
    source = order.source
    store.require_current_nodes("topic", order.topic)
    await store.catch_up()
    topics = await reverser.promoted_topics(source, order.topic, order.only)
    if order.ends_cutover and any(f"{source}/{n}" in store.rules.taken_back for n in topics):
        raise AbortedError(order.topic)
    positions = await reverser.positions(source)
    done = await stored_reversals(reverser, source, topics, await status(), positions)
    pending = [await reverser.plan(source, name, positions) for name in topics if name not in done]
    problems = [text for plan in pending for text in plan.problems]
    warnings = [f"{name} is mirrored from {source} already" for name in done]
    warnings += (text for plan in pending for text in plan.settings.warnings)
    kept = [c for plan in pending if plan.rule.follow_settings for c in plan.settings.kept]
    if kept and has_old_nodes and await has_old_nodes():
        remedy = (
            "a node of this region does not answer, or runs a release before 0.5.0, which would "
            f"copy {kept[0].setting}={kept[0].new} and could delete records: upgrade it, wait for "
            f"it, or undo that change in {source}"
        )
        raise InvalidChangeError("topic", kept[0].topic, remedy)
    if order.ends_cutover:
        pending = [plan.after_cutover() for plan in pending]
    if pending and order.goes_ahead(problems):
        # A rule that was added earlier has stopped, because the topic holds records.
        await store.save(
            (replace(plan.rule, resume_at="again", resumed_ms=wall_ms()) for plan in pending),
            {plan.rule.key: plan.reversal for plan in pending if plan.reversal},
        )
    held_up = await _await_begin(source, topics, status) if order.goes_ahead(problems) else []
    if order.goes_ahead(problems) and not held_up:
        await store.return_to_patterns(source, topics)
    for plan in (*done.values(), *pending):
        warnings += await _table_warnings(reverser.inspector, plan)
    changes = [change for plan in pending for change in plan.settings.changes]
    return {
        "topic": order.topic,
        "from": source,
        "to": reverser.inspector.region,
        "topics": topics,
        "problems": problems,
        "warnings": warnings + held_up,
        "held_up": held_up,
        "unreplicated": _unreplicated([*done.values(), *pending]),
        "settings": changes,
        "notes": [*map(str, changes)],
        "reversed": not pending or order.goes_ahead(problems),
    }


async def stored_reversals(
    reverser: Reverser,
    source: str,
    topics: Sequence[str],
    rows: Sequence[TopicRow],
    positions: Mapping[TopicPartition, Position],
) -> dict[str, ReversalPlan]:
    """Return the plans of those promoted topics that are mirrored back already; raises LogError."""
    # Under an earlier rule, a takeover may have found the place of only some partitions.
    unplaced = {
        row["topic"]
        for row in rows
        if row["from"] == source
        for entry in row["partitions"].values()
        if entry.get("cause") in (Cause.UNKNOWN_POSITION, Cause.FINDING_START)
    }
    # After a restore, the rule and its positions are those of the topic that was lost.
    for row in await reverser.inspector.partitions(source, topics):
        position = positions.get((row["topic"], row["partition"]))
        if position is not None and position.topic_id != row["topic_id"]:
            unplaced.add(row["topic"])
    plans = {name: reverser.stored(source, name) for name in topics if name not in unplaced}
    return {name: plan for name, plan in plans.items() if plan}


def _unreplicated(plans: Sequence[ReversalPlan]) -> list[UnreplicatedRange]:
    return [
        {
            "topic": plan.rule.topic,
            "partition": number,
            "from_offset": partition.target,
            "to_offset": partition.target_end,
            "records": partition.unreplicated,
        }
        for plan in plans
        for number, partition in enumerate(plan.reversal.partitions if plan.reversal else ())
        if partition.unreplicated and not partition.is_reconciled
    ]


async def _table_warnings(inspector: Inspector, plan: ReversalPlan) -> list[str]:
    """Name the first stranded keys of a compacted topic."""
    region, topic, keys = inspector.region, plan.rule.topic, set[bytes]()
    ranges = [
        LogRange(topic, number, partition.target, partition.target_end)
        for number, partition in enumerate(plan.reversal.partitions if plan.reversal else ())
        if partition.unreplicated and not partition.is_reconciled
    ]
    if not ranges or "compact" not in policies(
        (await inspector.describe(region, topic))["settings"]
    ):
        return []
    for range_ in ranges[:KEYS_NAMED]:
        page = await inspector.page(region, range_)
        keys.update(record.key or b"" for records in page.records() for record in records)
    names = b", ".join(sorted(keys)[:KEYS_NAMED]).decode(errors="backslashreplace")
    text = (
        f"{topic} is compacted, so its two tables may differ in keys such as {names}: "
        "`dwcp mirror cutover --stranded` makes them equal"
    )
    return [text]


async def _await_begin(source: str, topics: Collection[str], status: Status) -> list[str]:
    """Wait until reversed topics are being mirrored; say which are not."""
    deadline_s = now_s() + BEGIN_S
    while True:
        await asyncio.sleep(POLL_S)
        rows = {row["topic"]: row for row in await status() if row["from"] == source}
        held_up = {
            name: (name in rows and rows[name]["reason"]) or "it is starting"
            for name in sorted(topics)
            if name not in rows or rows[name]["state"] not in (UP, CATCHING_UP)
        }
        if not held_up or now_s() >= deadline_s:
            return [f"{name} is not being mirrored yet: {why}" for name, why in held_up.items()]


async def _source_partitions(
    inspector: Inspector, source: str, topics: Sequence[str]
) -> list[Json]:
    try:
        async with asyncio.timeout(ANSWER_S):
            return await inspector.partitions(source, topics)
    except (QueryError, TimeoutError):
        return []


def _ends(rows: Sequence[Json]) -> SourceEnds:
    return {(row["topic"], row["partition"]): row["high_watermark"] for row in rows}
