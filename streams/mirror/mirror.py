"""The mirror of one node: its tasks, the sessions that it serves, and its status."""

import asyncio
import contextlib
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from types import MappingProxyType
from typing import Any, Final

import structlog

from connectors.log import Log
from schemas.errors import DwcpError, InvalidChangeError, LogError
from schemas.registry import Record
from streams.audit import write_act
from streams.kafka_access import group_of
from streams.links.control import MIRROR, LinkControl
from streams.mirror.cutover.reversal import Reverser
from streams.mirror.cutover.settling import Settler
from streams.mirror.groups.homes import Home, Homes
from streams.mirror.inspection.inspector import Inspector, LogRange
from streams.mirror.inspection.verification import verification_plan
from streams.mirror.legacy.old_source import LegacyUpstream
from streams.mirror.legacy.old_target import LegacySource
from streams.mirror.mirrormaker.checkpoints import CheckpointWriter
from streams.mirror.mirrormaker.control_topic import MirrorMakerTopic
from streams.mirror.mirrormaker.heartbeats import write_heartbeats
from streams.mirror.mirrormaker.takeover import Takeover
from streams.mirror.model.copy_status import Row
from streams.mirror.model.seams import Reversal
from streams.mirror.model.timing import wall_ms
from streams.mirror.offset_sync.group_sync import HOMES, GroupSync
from streams.mirror.offset_sync.offset_lookup import OffsetLookup
from streams.mirror.positions.slots import Slots
from streams.mirror.protocol.messages import EVIDENCE, SourceNode
from streams.mirror.protocol.mirrormaker_records import MirrorMakerTopics
from streams.mirror.protocol.queries import Queries
from streams.mirror.protocol.units import unit_modes
from streams.mirror.registry.client import Registry
from streams.mirror.registry.schema_translator import KnownIds, SchemaTranslator
from streams.mirror.rules.overrides import Override, file_rule, find_overrides
from streams.mirror.rules.rules import (
    RENAMED,
    REVERSED,
    RULES,
    SAME_NAMED,
    Rule,
    Rules,
    is_internal,
    origin_of,
    stored_rule,
)
from streams.mirror.sharing.selection import Label, Selection
from streams.mirror.source.chains import Federation, chain_refusal, merged_refusal
from streams.mirror.source.peer_lags import PeerLags
from streams.mirror.source.session import Link, MirrorSource, SourceSettings
from streams.mirror.status import rows
from streams.mirror.status.outlook import MirrorOutlook
from streams.mirror.target.context import TaskContext
from streams.mirror.target.task import MirrorTask
from streams.mirror.target.trim_check import TrimCheck
from streams.mirror.target.upstream import Upstream
from streams.mirror.translation.translator import Translator
from streams.ownership.assignment import CAPABILITIES, Assignment
from streams.residency import Residency
from streams.settings_topic import SettingsView, load_settings, save_setting, save_settings
from transport.amst.traffic import Traffic

log = structlog.get_logger(__name__)

TUNNEL_WINDOW_BYTES: Final = 1 << 20  # tunnels share the connection that carries heartbeats
MOVES: Final = "group-move/"  # of keys in dwcp.settings: what failovers did


@dataclass(frozen=True, slots=True)
class MirrorSettings:
    """What an operator chooses.

    Attributes:
        region: Our region.
        peers: All other regions; they may come and go.
        partition_count: Partitions of `dwcp.state`, equal in all regions.
        has_window: Encode by `window`, not `raw`.
        window_bytes: What may be under way of one class of traffic and not yet durable.
        flush_s: Least time between small reads of a session.
        commit_s: Least time between transactions.
        residency: What must not leave the region.
        always: Topics of ours that are taken from every region, without a rule.
        registry: The region's Schema Registry, if it has one.
        adapts_encoding: Let each link choose its encoding, instead of `has_window`.
        replication_factors: Of mirror topics, by source, where it is not the region's.
        mirrormaker: The sources for which MirrorMaker's heartbeats and checkpoints are written.
        flows: What else the file says about each directly read source; see `Selection`.
        node: Its name in the audit log.
        group_id: Its consumer group, unless that is the region's.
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
    adapts_encoding: bool = False
    replication_factors: Mapping[str, int | None] = field(default_factory=dict)
    mirrormaker: Mapping[str, MirrorMakerTopics] = field(default_factory=dict)
    flows: Mapping[str, str] = field(default_factory=dict)
    node: str = ""
    group_id: str = ""


class Mirror:
    """Mirrors topics in both directions while `run` runs; sessions come and go.

    Args:
        settings: What an operator chose.
        log_: The region's log.
        rules: Of the configuration; likewise `homes`.

    Attributes:
        homes: Which consumer groups are carried, and where they are at work.
        replication_factor: Of topics that we create.
        federation: Returns all other regions and their rules, also those that are not peers.
        source_logs: The clusters of `mirror.sources`, by region.
        label: Tells the consumer group what the node's file selects.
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
        self.federation: Callable[[], Federation] = dict
        self.source_logs: dict[str, Log] = {}
        self._settings = settings
        self._log = log_
        self._rules = Rules(rules, settings.always)
        selection = Selection(self._rules.configured, settings.flows)
        self.label = Label(wall_ms(), selection.digest)
        self._view = SettingsView(log_, self._on_setting, self._on_rules)
        self._slots = Slots(log_, settings.region, settings.partition_count, selection, self._rules)
        self._logged_overrides: list[Override] = []
        self._tasks: dict[str, MirrorTask] = {}
        self._new_tasks: asyncio.Queue[MirrorTask] = asyncio.Queue()
        self._copies = rows.Copies(self._tasks)
        self.inspector = Inspector(settings.region, log_, Queries(), self._refusal)
        translator = Translator(
            log_,
            self._slots,
            self.inspector,
            self._copies,
            self._origin_of,
            target_of=self._copies.target_of,
        )
        self.group_sync = GroupSync(
            settings.region, log_, self.homes, translator, self._is_mirrored
        )
        self.group_sync.unsynced = {
            source for source, flow in settings.mirrormaker.items() if not flow.sync_group_offsets
        }
        self.reverser = Reverser(log_, self._rules, translator)
        self.settler = Settler(log_, settings.region, self._slots, self._view.catch_up)
        self.offset_lookup = OffsetLookup(log_, self._rules, translator)
        self._lags = PeerLags(log_, self._slots)
        self._outlook = MirrorOutlook(settings.region, log_, self._lagging_rows)
        self._trim_check = TrimCheck(log_, self._slots, self.inspector, self._tasks)
        self._schema_ids: KnownIds = {}
        self._mirrormaker_topics: dict[tuple[str, str], MirrorMakerTopic] = {}
        self._has_old_nodes = False
        # Then the rules for other sources are those of other files' processes.
        self._is_dedicated = bool(settings.flows) and settings.group_id not in (
            "",
            group_of(settings.region),
        )

    async def run(self) -> None:
        """Run the tasks, and follow the rules that commands change, until cancelled."""
        await self._view.load()  # a command may have removed a configured rule
        self._new_tasks = asyncio.Queue()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._view.follow())
            tasks.create_task(self._lags.run())
            tasks.create_task(self._outlook.run())
            tasks.create_task(self.group_sync.run())
            tasks.create_task(self._slots.run())
            tasks.create_task(self._trim_check.run())
            for task in self._tasks.values():
                tasks.create_task(task.run())
            for source, flow in self._settings.mirrormaker.items():
                self._start_mirrormaker_topics(tasks, self._task(source), flow)
            while True:
                tasks.create_task((await self._new_tasks.get()).run())

    async def take(
        self, node: SourceNode, send: Callable[[Record], None], begun: Callable[[Upstream], None]
    ) -> None:
        """Offer a source node to its region's task; `begun` is told who takes its messages."""
        task = self._task(node.region)
        schemas = SchemaTranslator(node.region, self._settings.registry, self._schema_ids, send)
        parts = (node, send, task.copier, self.group_sync, schemas)
        if EVIDENCE in node.capabilities:
            upstream = Upstream(*parts)
        else:
            upstream = LegacyUpstream(self._settings.partition_count, *parts)
        begun(upstream)
        try:
            with task.attached(upstream):
                await upstream.run()
        except* DwcpError as group:
            raise _first(group) from None

    async def ship(
        self,
        peer: str,
        link: Link,
        begun: Callable[[MirrorSource], None],
        capabilities: frozenset[str] = frozenset(),
        control: LinkControl | None = None,
        transit: Sequence[str] = (),
    ) -> None:
        """Serve a node of another region; `begun` is told who takes its messages."""
        settings = self._source_settings()
        if transit:
            settings = replace(
                settings, transit=transit, groups=None, window_bytes=TUNNEL_WINDOW_BYTES
            )
        if control is not None:
            fixed = "window" if settings.has_window else "raw"
            modes = unit_modes("auto" if self._settings.adapts_encoding else fixed, capabilities)
            settings = replace(settings, controller=control.controller(MIRROR, modes))
        with self._lags.session(peer) as lags:
            kind = MirrorSource if EVIDENCE in capabilities else LegacySource
            source = kind(settings, self._log, peer, lags, link, capabilities)
            begun(source)
            await self._view.load()  # they say which of our topics are mirror topics
            await source.run()

    async def take_from_kafka(
        self, source: str, log_: Log, direct: tuple[Rules, Collection[str]] | None = None
    ) -> None:
        """Offer another region's Kafka to its task: the source's end runs here, too.

        A `DirectSource` gives the source's own rules and peers. A fallback does not know them; the
        source's nodes refuse loops.
        """
        own_rules, regions = direct or (Rules(), sorted(self.regions - {source}))
        settings = replace(
            self._source_settings(),
            has_window=False,
            regions=regions,
            own_rules=own_rules,
            groups=None,
            registry=None,
        )
        node = SourceNode(
            source, "", (), frozenset({EVIDENCE}), is_fallback=True, is_direct=bool(direct)
        )
        upstreams: list[Upstream] = []

        def send(answer: Record) -> None:
            upstreams[0].on_answer(answer)

        def submit(traffic: Traffic, unit: bytes) -> None:
            upstreams[0].on_unit(traffic, unit)

        local_source = MirrorSource(
            settings, log_, self._settings.region, {}, (send, submit), node.capabilities
        )
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self.take(node, local_source.on_request, upstreams.append))
                tasks.create_task(local_source.run())
        except* DwcpError as group:
            raise _first(group) from None

    def is_linked(self, source: str) -> bool:
        """Tell whether a node of a region serves its topics to this one."""
        return any(
            upstream.is_alive and not (upstream.node.is_fallback or upstream.kafka_error)
            for upstream in self._task(source).router.upstreams
        )

    def assign(self, assignment: Assignment) -> None:
        """Follow a rebalance of the region's consumer group."""
        self._has_old_nodes = bool(assignment.partitions) and not assignment.capabilities
        self._slots.assign(assignment)
        for task in self._tasks.values():
            task.on_assignment()

    def hold(self, held: frozenset[int]) -> None:
        """Mirror all partitions of these slots, and no others."""
        self.assign(Assignment(held, capabilities=CAPABILITIES))

    def require_current_nodes(self, field: str, value: str) -> None:
        """Raise InvalidChangeError while a node of this region would ignore a change."""
        if self._has_old_nodes:
            remedy = "a node of this region runs release 0.1.0, which lacks this: upgrade it first"
            raise InvalidChangeError(field, value, remedy)

    async def change(self, source: str, topic: str, rule: Rule | None) -> None:
        """Change a rule for all nodes of the region; None removes it.

        Raises:
            InvalidChangeError: It needs a Schema Registry, and the region has none; or the topic
                to remove is always mirrored.
            LogError: Kafka did not take it.
        """
        await self._save(source, topic, rule)
        await self._read_back()

    async def change_all(
        self, rules: Iterable[Rule], reversals: Mapping[str, Reversal] = MappingProxyType({})
    ) -> None:
        """As `change`; a rule is stored together with the reversal that has its key."""
        for rule in rules:
            await self._save(rule.source, rule.topic, rule, reversals.get(rule.key))
        await self._read_back()

    async def read_rules(self) -> None:
        """Wait for the rules that any node has stored by now; raises LogError."""
        await self._view.catch_up()

    async def _read_back(self) -> None:
        """So that the operator's next command sees a change."""
        if self._view.is_loaded:
            with contextlib.suppress(LogError):  # it is stored all the same
                await self._view.catch_up()

    async def _save(
        self, source: str, topic: str, rule: Rule | None, reversal: Reversal | None = None
    ) -> None:
        if rule is not None and rule.schema_ids and self._settings.registry is None:
            remedy = "name this region's registry first: mirror.schema_registry.url"
            raise InvalidChangeError("schema_ids", True, remedy)  # noqa: FBT003 - the value
        if rule is None and topic in self._settings.always and not self._rules.find(source, topic):
            remedy = "it has no rule to remove: this region's configuration needs it"
            raise InvalidChangeError("topic", topic, remedy)
        if rule is not None and (rule.is_extended or rule.promoted):
            self.require_current_nodes("topic", topic)
        if rule is not None and not self._rules.has_options_of_file(rule):
            rule = replace(rule, from_file=False)
        key = f"{source}/{topic}"
        settings = {} if reversal is None else {REVERSED + key: reversal.to_json()}
        await save_settings(self._log, settings | stored_rule(key, rule))
        log.info("mirror.changed", source=source, topic=topic, rule=rule and rule.to_json())

    async def follow_file(self, source: str, topic: str) -> Rule:
        """Undo what commands have stored for a topic or pattern, and return the rule concerned.

        Raises:
            InvalidChangeError: Nothing is stored for it, or it was promoted.
            LogError: Kafka did not take it.
        """
        rule = file_rule(self._rules.configured, self._rules.stored, source, topic)
        await self.change(source, topic, rule if rule.from_file else None)
        return rule

    def overrides(self) -> list[Override]:
        """Return what commands have stored against the file."""
        rules = self._rules
        return [*find_overrides(self._settings.region, rules.configured, rules.stored)]

    def all_rules(self) -> list[Rule]:
        """Return what this region wants of others, ordered."""
        return self._rules.all()

    def rules_of(self, source: str) -> list[Rule]:
        """Return the rules for one region's topics."""
        return self._rules.of(source)

    def rule(self, source: str, topic: str) -> Rule:
        """Return the rule of a topic or pattern; raises InvalidChangeError if there is none."""
        return self._rules.get(source, topic)

    def covering_rule(self, source: str, topic: str) -> Rule:
        """Return what holds for a topic that a pattern may cover; see `Rules.covering`."""
        return self._rules.covering(source, topic)

    async def verification_plan(self, source: str, topic: str) -> dict[str, list[dict[str, Any]]]:
        """See `verification.verification_plan`."""
        return await verification_plan(
            self._log, self._slots, self._rules, self._copies, source, topic
        )

    async def ranges(self, source: str, topic: str) -> list[dict[str, Any]]:
        """Return ranges of a topic and of its copy that have to hold the same records."""
        return (await self.verification_plan(source, topic))["ranges"]

    async def checksum(
        self, topic: str, partition: int, offsets: tuple[int, int], *, without_ids: bool
    ) -> Any:
        """See `checksums.checksum`."""
        range_ = LogRange(topic, partition, *offsets)
        return await self.inspector.checksum(self._settings.region, range_, without_ids=without_ids)

    async def moves(self) -> list[dict[str, Any]]:
        """Return what the failovers of groups into this region did, oldest first.

        Raises:
            LogError: Kafka is away.
        """
        found: list[dict[str, Any]] = []
        await load_settings(self._log, MOVES, lambda _, report: found.append(report))
        return found

    @property
    def log(self) -> Log:
        """The region's log."""
        return self._log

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
        return self._slots.held

    @property
    def slot_count(self) -> int:
        """Partitions of `dwcp.state`."""
        return self._settings.partition_count

    async def groups(
        self, pattern: str = "*", *, check: bool = False, commit: bool = False
    ) -> list[dict[str, Any]]:
        """See `GroupSync.rows`."""
        return await self.group_sync.rows(pattern, check=check, commit=commit)

    async def move(self, home: Home, report: dict[str, Any] | None = None) -> None:
        """Let a consumer group be at home elsewhere, for all regions.

        Args:
            home: Where.
            report: What was done for it, to be kept.

        Raises:
            LogError: Kafka did not take it.
        """
        await self.group_sync.move(home)
        if report is not None:
            try:
                await save_setting(self._log, f"{MOVES}{home.group}/{home.moves}", report)
            except LogError as error:  # the group has moved all the same
                log.warning("group.move_not_noted", group=home.group, error=str(error))

    def to_json(self) -> list[Row]:
        """Return the status of the partitions that this node mirrors or serves, by topic."""
        return [self._outlook.annotated(row) for row in self._rows()]

    def unwritten_topics(self) -> dict[str, str]:
        """Return why MirrorMaker's heartbeats or checkpoints are not written, by topic."""
        return {
            topic.name: topic.error for topic in self._mirrormaker_topics.values() if topic.error
        }

    def _rows(self) -> list[Row]:
        region, rules = self._settings.region, self._rules.all()
        result = []
        for source in sorted({*self._tasks, *(rule.source for rule in rules)}):
            task = self._task(source)
            result += rows.topic_rows(source, region, task.copier.statuses(), "target")
            result += rows.missing_rows(task, region, self._rules.of(source))
            result += rows.rule_rows(
                task, region, [rule for rule in rules if rule.source == source]
            )
        for peer in sorted({*self._settings.peers, *self.federation()}):
            result += rows.topic_rows(region, peer, self._lags.statuses(peer), "source")
        return result

    def _lagging_rows(self) -> list[Row]:
        region, result = self._settings.region, []
        for source, task in self._tasks.items():
            if names := task.copier.lagging_topics:
                result += rows.topic_rows(source, region, task.copier.statuses(names), "target")
        for peer in sorted({*self._settings.peers, *self.federation()}):
            if names := self._lags.lagging_topics(peer):
                result += rows.topic_rows(region, peer, self._lags.statuses(peer, names), "source")
        return result

    def expected_rows(self) -> list[Row]:
        """Return what to show for partitions that no node reports; see `joined_rows`."""
        region = self._settings.region
        result = []
        for source, task in self._tasks.items():
            result += rows.topic_rows(source, region, rows.unreported(task), "target")
        for peer in sorted({*self._settings.peers, *self.federation()}):
            result += rows.topic_rows(region, peer, self._lags.unreported(peer), "source")
        return result

    def left_out(self) -> list[Row]:
        """Return the topics of other regions that patterns skip only because of their names."""
        return [
            row
            for task in self._tasks.values()
            for row in rows.left_out_rows(task, self._settings.region)
        ]

    def _start_mirrormaker_topics(
        self, tasks: asyncio.TaskGroup, task: MirrorTask, flow: MirrorMakerTopics
    ) -> None:
        def topic(name: str) -> MirrorMakerTopic:
            made = MirrorMakerTopic(self._log, name, lambda: self.replication_factor)
            self._mirrormaker_topics[task.source, name] = made
            return made

        for name, key in flow.heartbeat_keys.items():
            interval_s = flow.heartbeat_interval_s
            tasks.create_task(write_heartbeats(topic(name), key, interval_s, task, self._slots))
        if flow.checkpoints:
            checkpoints, interval_s = topic(flow.checkpoint_topic), flow.checkpoint_interval_s
            writer = CheckpointWriter(self._log, checkpoints, interval_s, task, self.group_sync)
            tasks.create_task(writer.run())

    async def _audit(self, act: str, content: Any) -> None:
        fields = {"node": self._settings.node, "who": "mirror", "right": "Kafka", "act": act}
        await write_act(self._log, self._settings.region, wall_ms() / 1_000, fields, content)

    def _is_mirrored(self, source: str, topic: str) -> bool:
        return self._rules.rule_of(source, topic) is not None

    def _origin_of(self, topic: str) -> tuple[str, str]:
        return origin_of(topic, self._rules, self._settings.region, self._settings.peers)

    def _refusal(self, topic: str, peer: str) -> str:
        """Say why a peer may learn nothing about the records of one of our topics."""
        if is_internal(topic):
            return f"{topic} is Kafka's or DWCP's own topic"
        origin, _ = self._origin_of(topic)
        if origin == peer:
            return ""
        text = self.residency.refusal(topic, peer) or merged_refusal(topic, peer, self.federation())
        if not text and self.federation().get(origin) is not None:
            return chain_refusal(topic, peer, self.federation(), self.residency)
        return text

    def _source_settings(self) -> SourceSettings:
        one = self._settings
        return SourceSettings(
            one.has_window,
            one.window_bytes,
            one.flush_s,
            one.peers,
            self._rules,
            one.residency,
            self.group_sync,
            one.registry,
            federation=self.federation,
        )

    def _task(self, source: str) -> MirrorTask:
        if source not in self._tasks:
            settings = self._settings
            context = TaskContext(
                settings.region,
                self._log,
                self._slots,
                self._rules,
                lambda: settings.replication_factors.get(source) or self.replication_factor,
                settings.commit_s,
                self.inspector,
                Takeover(self._log, self.inspector).find,
                self._audit,
                self._view.catch_up,
                {name for flow in settings.mirrormaker.values() for name in flow.names},
                settings.group_id,
            )
            task = self._tasks[source] = MirrorTask(source, context)
            self._new_tasks.put_nowait(task)
            if self._view.is_loaded:
                task.on_rules()
        return self._tasks[source]

    def _on_setting(self, key: str, value: Any) -> None:
        if key.startswith(RULES):
            source = key.partition("/")[2].partition("/")[0]
            is_foreign = self._is_dedicated and source not in self._settings.peers
            if key.startswith(RENAMED) or not is_foreign:
                self._rules.load(key.removeprefix(RULES), value)
        elif key.startswith(SAME_NAMED):
            self._rules.same_named.add(key.removeprefix(SAME_NAMED))
        elif key.startswith(HOMES):
            self.group_sync.on_home(key.removeprefix(HOMES), value)

    def _on_rules(self) -> None:
        overrides = self.overrides()
        for override in overrides:
            if override not in self._logged_overrides:
                log.warning("mirror.file_overridden", source=override.source, text=override.text)
        self._logged_overrides = overrides
        for rule in self._rules.all():  # a lost source has a status, too
            self._task(rule.source)
        for task in self._tasks.values():
            task.on_rules()


def _first(group: BaseExceptionGroup[DwcpError]) -> DwcpError:
    error = group.exceptions[0]
    return _first(error) if isinstance(error, BaseExceptionGroup) else error
