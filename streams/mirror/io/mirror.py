"""The mirror of one node: what its sessions share, and what it says of itself."""

import asyncio
import math
from collections import Counter
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase
from typing import Any, Final

import structlog

from connectors.log import Log
from schemas.errors import DwcpError, InvalidChangeError, LogError
from schemas.registry import Record
from streams.mirror import status
from streams.mirror.groups import Home, Homes
from streams.mirror.io.checksums import checksum
from streams.mirror.io.group_sync import HOMES, GroupSync
from streams.mirror.io.peer_lags import PeerLags, wall_ms
from streams.mirror.io.registry import Registry
from streams.mirror.io.slots import Place, Slots
from streams.mirror.io.source import MirrorSource, SourceSettings
from streams.mirror.io.target import MirrorTarget, TargetSettings, TargetState
from streams.mirror.io.translator import Translator
from streams.mirror.rules import (
    SAME_NAMED,
    Rule,
    Rules,
    is_pattern,
    origin_of,
    rule_for,
    target_name,
)
from streams.mirror.schema_ids import without_id
from streams.mirror.status import CopyStatus, topic_row
from streams.residency import Residency
from streams.settings_topic import follow_settings, load_settings, save_setting
from transport.amst.traffic import Traffic

log = structlog.get_logger(__name__)

SILENT_S: Final = 5.0  # without an answer a region counts as down
PREFIX: Final = "mirror/"  # of our keys in dwcp.settings
MOVES: Final = "group-move/"  # likewise: what failovers did
RANGES: Final = 16  # of a partition, that are compared with their copies
GROUPS_S: Final = 5.0  # for another region to say what its groups have read


@dataclass(frozen=True, slots=True)
class MirrorSettings:
    """What an operator chooses.

    Attributes:
        region: Our region.
        peers: All other regions; they may come and go.
        partition_count: Partitions of `dwcp.state`, equal in all regions.
        has_window: Encode by `window`, not `raw`.
        window_bytes: What may be under way of one class of traffic and not yet durable.
        flush_s: Least time between units of a session.
        commit_s: Least time between transactions.
        residency: What must not leave the region.
        always: Topics of ours that are taken from every region, without a rule.
        registry: The region's Schema Registry, if it has one.
    """

    region: str
    peers: Collection[str]
    partition_count: int
    has_window: bool = True
    window_bytes: int = 16 << 20
    flush_s: float = 0.01
    commit_s: float = 0.1
    residency: Residency = field(default_factory=Residency)
    always: tuple[str, ...] = ()
    registry: Registry | None = None


class Mirror:
    """Copies topics in both directions, within the sessions that others open.

    Args:
        settings: What an operator chose.
        log_: The region's log.
        rules: Of the configuration; likewise `homes`.

    Attributes:
        homes: Which consumer groups are carried, and where they are at work.
        replication_factor: Of topics that we create.
    """

    def __init__(
        self,
        settings: MirrorSettings,
        log_: Log,
        rules: Iterable[Rule] = (),
        homes: Iterable[Home] = (),
    ) -> None:
        self.homes = Homes(homes)
        self.replication_factor = 1
        self._settings = settings
        self._log = log_
        self._rules = Rules(rules, settings.always)
        self._slots = Slots(log_, settings.region)
        copies: dict[tuple[str, Place], CopyStatus] = {}
        translator = Translator(
            log_,
            self._slots,
            settings.partition_count,
            lambda topic: origin_of(topic, self._rules, settings.region, settings.peers),
        )
        self._groups = GroupSync(settings.region, log_, self.homes, translator, copies)
        self._groups.held = range(settings.partition_count)
        self._incoming = TargetState(
            log_, self._slots, self._rules, self._groups, copies, registry=settings.registry
        )
        self._lags = PeerLags(log_, settings.peers, settings.partition_count)
        self._shipping = Counter[str]()
        self._began_ms = wall_ms()
        self._ended_ms: dict[str, int] = {}  # of the last session with each peer
        self._targets: set[MirrorTarget] = set()
        self._held: asyncio.Queue[frozenset[int]] = asyncio.Queue()

    async def run(self) -> None:
        """Follow the rules that commands change, and the lag of peers that are away."""
        try:
            async with asyncio.TaskGroup() as tasks:
                following = follow_settings(self._log, PREFIX, self._on_rule, self._on_rules)
                tasks.create_task(following)
                learning = follow_settings(self._log, HOMES, self._groups.on_home, lambda: None)
                tasks.create_task(learning)
                tasks.create_task(self._lags.run())
                tasks.create_task(self._groups.run())
                while True:
                    await self._slots.release(await self._held.get())
        finally:
            await self._slots.release(frozenset())

    async def take(
        self,
        source: str,
        partitions: Collection[int],
        ask: Callable[[Record], None],
        begun: Callable[[MirrorTarget], None],
    ) -> None:
        """Take topics in within a session; `begun` is told who takes its messages."""
        one = self._settings
        settings = TargetSettings(
            one.region, one.partition_count, self.replication_factor, one.commit_s
        )
        target = MirrorTarget(settings, self._incoming, source, partitions, ask)
        begun(target)
        self._targets.add(target)
        try:
            await target.run()
        except* DwcpError as group:
            raise _first(group) from None
        finally:
            self._targets.remove(target)

    async def ship(
        self,
        peer: str,
        link: tuple[Callable[[Record], None], Callable[[Traffic, bytes], None]],
        begun: Callable[[MirrorSource], None],
    ) -> None:
        """Ship topics within a session; `begun` is told who takes its messages.

        Raises:
            LogError: Kafka is away.
        """
        lags = self._lags.by_peer[peer]
        source = MirrorSource(self._source_settings(), self._log, peer, lags, link)
        begun(source)
        self._shipping[peer] += 1
        try:
            await load_settings(self._log, SAME_NAMED, self._on_same_name)
            await source.run()
        finally:
            self._shipping[peer] -= 1
            self._ended_ms[peer] = wall_ms()
            for lag in lags.values():
                lag.is_read = False

    async def take_from_kafka(self, source: str, log_: Log, partitions: Collection[int]) -> None:
        """Take topics in from another region's Kafka itself: both ends of the session run here."""
        one = self._settings
        regions = tuple(sorted({one.region, *one.peers} - {source}))
        # Only a link knows what the source takes from us, and refuses loops.
        settings = replace(
            self._source_settings(),
            has_window=False,
            regions=regions,
            own_rules=Rules(),
            groups=None,
            registry=None,
        )
        ends: list[MirrorTarget] = []

        def ask(message: Record) -> None:
            shipping.on_request(message | {"acls": []})  # they stay: we may not see theirs

        def answer(message: Record) -> None:
            ends[0].on_answer(message)

        def submit(traffic: Traffic, unit: bytes) -> None:
            ends[0].on_unit(traffic, unit)

        shipping = MirrorSource(settings, log_, one.region, {}, (answer, submit))
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(shipping.run())
                tasks.create_task(self.take(source, partitions, ask, ends.append))
        except* DwcpError as group:
            raise _first(group) from None

    def hold(self, held: frozenset[int]) -> None:
        """Take note that partitions moved: writers of those that are gone are closed by `run`."""
        copies = self._incoming.copies
        for source, place in [*copies]:
            if place[1] % self._settings.partition_count not in held:
                del copies[source, place]  # another node reports them now
        self._groups.held = self._lags.held = held
        self._held.put_nowait(held)

    async def change(self, source: str, topic: str, rule: Rule | None) -> None:
        """Change a rule for all nodes of the region; None removes it.

        Raises:
            InvalidChangeError: It needs a Schema Registry, and the region has none.
            LogError: Kafka did not take it.
        """
        if rule is not None and rule.schema_ids and self._settings.registry is None:
            remedy = "name this region's registry first: mirror.schema_registry.url"
            raise InvalidChangeError("schema_ids", True, remedy)  # noqa: FBT003 - the value
        await save_setting(self._log, f"{PREFIX}{source}/{topic}", rule and rule.to_json())

    def all_rules(self) -> list[Rule]:
        """Return what this region wants of others, ordered."""
        return self._rules.all()

    def rule(self, source: str, topic: str) -> Rule:
        """Return the rule of a topic or pattern; raises InvalidChangeError if there is none."""
        return self._rules.get(source, topic)

    def covering_rule(self, source: str, topic: str) -> Rule:
        """Return what holds for a topic that a pattern may cover; see `Rules.covering`."""
        return self._rules.covering(source, topic)

    async def ranges(self, source: str, topic: str) -> list[dict[str, Any]]:
        """Return ranges of a topic and of its copy that have to hold the same records.

        Args:
            source: Region that the topic is of.
            topic: Its name, or a pattern.

        Raises:
            InvalidChangeError: No such topic is copied.
            LogError: Kafka is away.
        """
        found, rules = [], self._rules.of(source)
        if rule_for(rules, topic) is None:
            self._rules.get(source, topic)  # refuses, and names what is copied
        names = ("from_offset", "to_offset", "target_from", "target_to")
        for (region, place), copy in [*self._incoming.copies.items()]:
            rule = rule_for(rules, place[0])
            if region == source and rule is not None and fnmatchcase(place[0], topic):
                slot = self._slots.get(source, place[1] % self._settings.partition_count)
                one = {
                    "topic": place[0],
                    "partition": place[1],
                    "target": copy.target,
                    "schema_ids": rule.schema_ids,
                }
                ranges = await slot.ranges(place, copy.target, RANGES)
                found += [one | dict(zip(names, offsets, strict=True)) for offsets in ranges]
        return found

    async def checksum(
        self, topic: str, partition: int, offsets: tuple[int, int], *, without_ids: bool
    ) -> Any:
        """See `streams.mirror.io.checksums.checksum`."""
        return await checksum(
            self._log, topic, partition, offsets, part=without_id if without_ids else bytes
        )

    async def moves(self) -> list[dict[str, Any]]:
        """Return what the failovers of groups into this region did, oldest first.

        Raises:
            LogError: Kafka is away.
        """
        found: list[dict[str, Any]] = []
        await load_settings(self._log, MOVES, lambda _, report: found.append(report))
        return found

    @property
    def regions(self) -> frozenset[str]:
        """Ours and all peers."""
        return frozenset({self._settings.region, *self._settings.peers})

    @property
    def residency(self) -> Residency:
        """What must not leave the region."""
        return self._settings.residency

    @property
    def slots(self) -> frozenset[int]:
        """Partitions of `dwcp.state` whose copies this node knows."""
        return frozenset(self._groups.held)

    @property
    def slot_count(self) -> int:
        """Partitions of `dwcp.state`."""
        return self._settings.partition_count

    async def groups(self) -> list[dict[str, Any]]:
        """Carry the positions of consumer groups now, and return what this node knows of them.

        Raises:
            LogError: Our Kafka did not do its part.
        """
        regions = {home.region for home in self.homes.all()} & {*self._settings.peers}
        answers = await asyncio.gather(*map(self._ask_groups, sorted(regions)))
        is_known = dict(zip(sorted(regions), answers, strict=True))
        await self._groups.look()
        return [row | {"is_known": is_known.get(row["home"], True)} for row in self._groups.rows]

    async def _ask_groups(self, region: str) -> bool:
        """Ask a region what its groups have read until now; False if not all of it answers."""
        targets = [target for target in self._targets if target.source == region]
        asked = {number for target in targets for number in target.partitions}
        try:
            async with asyncio.timeout(GROUPS_S):
                await asyncio.gather(*(target.ask_groups() for target in targets))
        except TimeoutError:
            return False
        return asked >= {*self._groups.held}

    async def move(self, home: Home, report: dict[str, Any] | None = None) -> None:
        """Let a consumer group be at home elsewhere, for all regions.

        Args:
            home: Where.
            report: What was done for it, to be kept.

        Raises:
            LogError: Kafka did not take it.
        """
        await self._groups.move(home)
        if report is not None:
            try:
                await save_setting(self._log, f"{MOVES}{home.group}/{home.moves}", report)
            except LogError as error:  # the group has moved all the same
                log.warning("group.move_not_noted", group=home.group, error=str(error))

    def to_json(self) -> list[dict[str, Any]]:
        """Return what this node knows of each topic, both ways, as JSON values."""
        return [*self._rows_in(), *self._rows_out()]

    def _source_settings(self) -> SourceSettings:
        one = self._settings
        return SourceSettings(
            one.has_window,
            one.window_bytes,
            one.flush_s,
            one.peers,
            self._rules,
            one.residency,
            self._groups,
            one.registry,
        )

    def _rows_in(self) -> list[dict[str, Any]]:
        region, now_s = self._settings.region, asyncio.get_running_loop().time()
        by_topic: dict[tuple[str, str], dict[int, CopyStatus]] = {}
        for (source, (topic, partition)), copy in self._incoming.copies.items():
            by_topic.setdefault((source, topic), {})[partition] = copy
        rows = []
        for (source, topic), copies in by_topic.items():
            row = topic_row(source, region, topic, copies)
            silent_s = now_s - self._incoming.heard.get(source, now_s)
            if silent_s > SILENT_S and row["state"] in (status.UP, status.CATCHING_UP):
                row["state"], row["reason"] = status.DOWN, f"no answer for {silent_s:.0f} s"
                row["lag_s"] = round(row["lag_s"] + silent_s, 3)  # at most: it may have been quiet
            rows.append(row)
        for rule in self._rules.all() if 0 in self._groups.held else ():  # each topic has slot 0
            is_down = now_s - self._incoming.heard.get(rule.source, -math.inf) > SILENT_S
            known = (topic for source, topic in by_topic if source == rule.source)
            is_shown = any(fnmatchcase(topic, rule.topic) for topic in known)
            if is_shown or (is_pattern(rule.topic) and not is_down):
                continue
            waiting = CopyStatus(target_name(rule, rule.topic), status.WAITING)
            waiting.reason = f"{rule.source} has no such topic yet, or its node may not read it"
            if is_down:
                waiting.state, waiting.reason = status.DOWN, f"{rule.source} does not answer"
            rows.append(topic_row(rule.source, region, rule.topic, {0: waiting}))
        return rows

    def _rows_out(self) -> list[dict[str, Any]]:
        now_ms = wall_ms()
        by_topic: dict[tuple[str, str], dict[int, CopyStatus]] = {}
        for peer, (topic, partition), lag in self._lags.all():
            copy = CopyStatus(lag.target, offset=lag.durable)
            copy.note_lag(lag.records, lag.age_ms(now_ms) / 1_000)
            if not self._shipping[peer]:
                down_s = (now_ms - self._ended_ms.get(peer, self._began_ms)) // 1_000
                copy.state, copy.reason = status.DOWN, f"no link to {peer} for at least {down_s} s"
            by_topic.setdefault((peer, topic), {})[partition] = copy
        return [topic_row(self._settings.region, *key, copies) for key, copies in by_topic.items()]

    def _on_rule(self, key: str, found: Any) -> None:
        self._rules.change(key, found and Rule(**found))

    def _on_same_name(self, name: str, _: Any) -> None:
        self._rules.same_named.add(name)

    def _on_rules(self) -> None:
        for target in self._targets:
            target.on_change()


def _first(group: BaseExceptionGroup[DwcpError]) -> DwcpError:
    error = group.exceptions[0]
    return _first(error) if isinstance(error, BaseExceptionGroup) else error
