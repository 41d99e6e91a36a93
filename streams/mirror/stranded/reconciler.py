"""The survivor's part of a failback: says what each choice would do, and carries one out."""

import asyncio
from collections.abc import Mapping
from typing import Final

from connectors.log import GroupOffsets, Log, TopicPartition
from connectors.timing import now_s
from connectors.topic_ids import may_be_same
from schemas.errors import InvalidChangeError, LogError
from streams.mirror.groups.commits import committed_offsets
from streams.mirror.inspection.inspector import Inspector, LogRange
from streams.mirror.inspection.tables import Translate
from streams.mirror.model.seams import Reversal
from streams.mirror.positions.reader import SlotReader
from streams.mirror.positions.records import (
    Position,
    begun_reversal,
    is_position_key,
    read_positions,
)
from streams.mirror.protocol import query_kinds
from streams.mirror.rules.rule import Rule
from streams.mirror.rules.rules import Rules
from streams.mirror.stranded.appender import (
    Appender,
    check_transactions,
    end_hanging,
    failback_writer,
    read_progress,
)
from streams.mirror.stranded.comparison import (
    COUNTED_OFFSETS,
    KEPT_S,
    Appends,
    Comparison,
    Promoted,
)
from streams.mirror.stranded.difference import MEMORY_BYTES_MAX, Reader
from streams.mirror.stranded.model import (
    APPENDING,
    REPLAYING,
    Choice,
    Divergence,
    Finding,
    Outcome,
    Place,
    Progress,
    Reconciliation,
)
from streams.mirror.stranded.stray_writes import RUNS_MAX
from streams.mirror.topics.change_log import ChangeLog
from streams.mirror.topics.plan import Change
from streams.mirror.topics.restorer import Restorer
from streams.mirror.translation.translator import described

REQUEST_S: Final = 10.0  # then it answers for the partitions that are finished
COUNTED_MAX: Final = 20_000  # records; further offsets count as records


class Reconciler:
    """Its coroutines answer for a request's first partitions, and the caller asks for the rest.

    They raise InvalidChangeError or LogError.
    """

    def __init__(
        self,
        log_: Log,
        inspector: Inspector,
        rules: Rules,
        translate: Translate,
        change_log: ChangeLog,
        restorer: Restorer,
    ) -> None:
        self._log = log_
        self._inspector = inspector
        self._rules = rules
        self._translate = translate
        self._change_log = change_log
        self._restorer = restorer
        self._turn = asyncio.Lock()
        self._comparisons: dict[Place, Comparison] = {}  # the least recent first
        self._eviction: asyncio.TimerHandle | None = None

    async def compare(self, request: Reconciliation, *, is_dry_run: bool = True) -> list[Finding]:
        """Say what each choice would do, and register the schemas unless it is a dry run.

        Either way it restores the lost markers of an earlier command, which would block its reads.
        """
        async with self._turn:
            await end_hanging(self._log, self._inspector.region, request.home, request.partitions)
            stored = await read_progress(self._log, request.home)
            positions = await self._positions(request.home)
            commits = await committed_offsets(self._log)
            deadline_s, findings = now_s() + REQUEST_S, list[Finding]()
            for divergence in request.partitions:
                appends = _appends_of(divergence, stored)
                progress = appends.own
                comparison = await self._comparison(
                    request.home, divergence, positions, is_dry_run=is_dry_run
                )
                if not await comparison.advance(appends, _reach(request, divergence), deadline_s):
                    break
                readers = await self._readers(request, divergence, commits)
                findings.append(_finding(comparison, request.choices, progress, readers))
                if now_s() >= deadline_s:
                    break
        if writing := [o for finding in findings for o in finding.outcomes.values() if o.appends]:
            try:
                await check_transactions(self._log, self._inspector.region)
            except LogError as error:
                for outcome in writing:
                    outcome.problems.append(f"its appends need transactions: {error}")
        return findings

    async def append(self, request: Reconciliation) -> list[Finding]:
        """Carry out the request's one choice.

        The topics then take any timestamp, until the command has their settings restored.
        """
        if len(request.choices) != 1 or request.choices[0] not in APPENDING:
            raise InvalidChangeError(
                "choices", request.choices, "give one of replay, merge and skip"
            )
        (choice,), home, region = request.choices, request.home, self._inspector.region
        async with self._turn, failback_writer(self._log, region, home) as (writer, stored):
            positions = await self._positions(home)
            deadline_s, findings = now_s() + REQUEST_S, list[Finding]()
            for divergence in request.partitions:
                await self._confirm(home, divergence)
                appends = _appends_of(divergence, stored)
                progress = appends.own
                if conflict := _conflict(progress, choice):
                    raise InvalidChangeError("stranded", choice.value, conflict)
                comparison = await self._comparison(home, divergence, positions, is_dry_run=False)
                if not await comparison.advance(appends, _reach(request, divergence), deadline_s):
                    break
                if count := comparison.difference.append_count(choice):
                    progress = progress or await self._begin(home, divergence, choice, count)
                    name = divergence.topic
                    topic = described(await self._log.inspect_topics([name]), name)
                    await self._restorer.override_for_replay(topic)
                    appender = Appender(self._inspector, writer, comparison, progress)
                    if not await appender.run(deadline_s):
                        break
                    progress = stored[divergence.place] = appender.progress
                findings.append(_finding(comparison, [choice], progress, {}))
                if now_s() >= deadline_s:
                    break
            return findings

    async def _confirm(self, home: str, divergence: Divergence) -> None:
        """The request comes from a client, so ask the home whether these records are stranded."""
        reply = await self._inspector.queries.ask(
            home, query_kinds.REVERSAL, {"topic": divergence.topic}
        )
        reversal = Reversal.from_json(reply["reversal"]) if reply["reversal"] else None
        stored = reversal and reversal.partition(reversal[:2], divergence.partition)
        runs = [stored[:3], *(stray[:3] for stray in stored.strays)] if stored else []
        asked = runs[divergence.stray] if divergence.stray < len(runs) else ()
        if not reversal or (reversal.topic_id, *asked) != divergence.identity:
            remedy = f"{home} has not found these records stranded: repeat the command"
            raise InvalidChangeError("partitions", "{}/{}".format(*divergence.tp), remedy)

    async def _begin(
        self, home: str, divergence: Divergence, choice: Choice, count: int
    ) -> Progress:
        text = (
            f"{choice} offsets {divergence.from_offset} to {divergence.to_offset - 1} of {home}: "
            f"append {count} records to partition {divergence.partition}"
        )
        await self._change_log.announce([Change(divergence.topic, "stranded", None, text)])
        return Progress(identity=divergence.identity, choice=choice)

    async def _positions(self, home: str) -> dict[TopicPartition, Position]:
        return read_positions(home, await SlotReader(self._log, is_position_key).read())[0]

    async def _rule(self, home: str, divergence: Divergence) -> Rule:
        """Return how the home's records are copied; only a topic of both regions is compared."""
        name = divergence.topic
        key = f"{home}/{name}"
        if not self._rules.source_of(name):
            if key in self._rules.same_named or key in self._rules.taken_back:
                return self._rules.rule_of(home, name) or Rule(home, name)
            if divergence.stray:  # in a topic that was created here
                reply = await self._inspector.queries.ask(
                    home, query_kinds.REVERSAL, {"topic": name}
                )
                if reply["is_mirrored"]:
                    return Rule(home, name, same_name=True, schema_ids=reply["schema_ids"])
        raise InvalidChangeError("topic", name, f"name one that was promoted here from {home}")

    async def _comparison(
        self,
        home: str,
        divergence: Divergence,
        positions: Mapping[TopicPartition, Position],
        *,
        is_dry_run: bool,
    ) -> Comparison:
        name, kept = divergence.topic, self._comparisons
        key = f"{home}/{name}"
        rule = await self._rule(home, divergence)
        topic = described(await self._log.inspect_topics([name]), name)
        if not may_be_same(divergence.survivor_id, topic.info.topic_id):
            raise InvalidChangeError("topic", name, "it was recreated: see `dwcp mirror status`")
        comparison = kept.pop(divergence.place, None)
        if comparison is not None and comparison.looked_up and not is_dry_run:
            comparison = None  # its keys may have other ids than they will get
        if comparison is None or not comparison.serves(divergence, topic):
            position = positions.get(divergence.tp)
            reversal = begun_reversal(
                self._rules.reversals.get(key), divergence.partition, position
            )
            promoted = Promoted(topic, rule, position, reversal)
            comparison = Comparison(self._inspector, divergence, promoted, self._translate)
        comparison.looked_up = (comparison.looked_up or {}) if is_dry_run else None
        while sum(other.difference.size_bytes for other in kept.values()) > MEMORY_BYTES_MAX // 2:
            del kept[next(iter(kept))]
        if divergence.may_differ:
            kept[divergence.place] = comparison
        if self._eviction is not None:
            self._eviction.cancel()
        self._eviction = asyncio.get_running_loop().call_later(KEPT_S, kept.clear)
        return comparison

    async def _readers(
        self, request: Reconciliation, divergence: Divergence, commits: Mapping[str, GroupOffsets]
    ) -> dict[str, Reader]:
        """Return the groups that will read the partition at home."""
        tp, region, readers = divergence.tp, self._inspector.region, {}
        moving = {g for g in request.moving if any(t == tp[0] for t, _ in commits.get(g, ()))}
        for group in sorted({*divergence.commits, *moving}):
            home_offset, offset = divergence.commits.get(group, 0), commits.get(group, {}).get(tp)
            reader = Reader(home_offset, offset if group in moving else None)
            may_stay = group not in moving or Choice.KEEP in request.choices
            if offset is not None and offset < divergence.promoted_at:
                unread = await self._count(region, LogRange(*tp, offset, divergence.promoted_at))
                at_home = LogRange(*tp, home_offset, divergence.from_offset)
                rewound = unread - await self._count(request.home, at_home)
                reader = reader._replace(rewound=max(0, rewound))
                if group in moving and not unread:  # only commit markers are left
                    reader = reader._replace(survivor_offset=divergence.promoted_at)
            elif offset is not None and may_stay and home_offset <= divergence.to_offset:
                read = LogRange(*tp, divergence.promoted_at, offset)
                reader = reader._replace(outage_read=await self._count(region, read))
            if divergence.stray:  # the partition's first divergence has counted these
                reader = reader._replace(rewound=0, outage_read=0)
            readers[group] = reader
        return readers

    async def _count(self, region: str, range_: LogRange) -> int:
        if range_.start >= (range_.end or 0):
            return 0
        window = await self._inspector.window(region, range_, COUNTED_MAX)
        return len(window.records) + window.unread_offsets


def _appends_of(divergence: Divergence, stored: Mapping[Place, Progress]) -> Appends:
    own = stored.get(divergence.place)
    if own and not (own.records and own.identity == divergence.identity):
        own = None
    earlier = (
        stored.get((*divergence.tp, stray)) for stray in range(min(divergence.stray, RUNS_MAX))
    )
    return Appends(
        own, [p for p in earlier if p and p.records and p.identity[0] == divergence.survivor_id]
    )


def _reach(request: Reconciliation, divergence: Divergence) -> int | None:
    """See `Comparison.advance`. Behind the fence, only `merge` is worth reading the outage for."""
    if Choice.MERGE in request.choices:
        return None
    return COUNTED_OFFSETS if divergence.counts_keys else 0


def _conflict(progress: Progress | None, choice: Choice) -> str:
    if progress is None or choice is progress.choice:
        return ""
    return f"an earlier command has appended for `--stranded {progress.choice}`: finish with that"


def _finding(
    comparison: Comparison,
    choices: list[Choice],
    progress: Progress | None,
    readers: Mapping[str, Reader],
) -> Finding:
    difference, (topic, partition) = comparison.difference, comparison.divergence.tp
    registers_schemas = comparison.rule.schema_ids and comparison.looked_up is None
    finding = Finding(
        topic=topic,
        partition=partition,
        differing_keys=difference.differing_keys(),
        stray=comparison.divergence.stray,
        rewritten_keys=difference.rewritten_keys(),
        are_keys_counted=comparison.are_keys_counted,
        deleted_keys=difference.deleted_keys(),
        home_only_keys=difference.home_only_keys(),
        has_registered_schemas=registers_schemas and comparison.divergence.may_differ,
        needs_schemas=bool(comparison.looked_up),
        kept_schema_ids=comparison.kept_ids,
        is_partial=difference.is_partial,
        appended=progress.records if progress else 0,
    )
    for choice in choices:
        effects = {reader: difference.effect(choice, reader) for reader in {*readers.values()}}
        outcome = finding.outcomes[choice] = Outcome(
            appends=difference.append_count(choice),
            unknown_keys=difference.unknown_keys(choice),
            groups={group: effects[reader] for group, reader in readers.items()},
            problems=[*filter(None, [_conflict(progress, choice)])],
        )
        if choice is Choice.MERGE and difference.lacks_keys:
            outcome.problems.append("too many keys are stranded to merge them: replay or skip")
        if choice in REPLAYING and comparison.too_large is not None:
            text = f"the stranded record at offset {comparison.too_large} is too large"
            outcome.problems.append(f"{text}: raise the topic's max.message.bytes")
    return finding
