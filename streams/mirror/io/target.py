"""Takes topics of another region in, within one session with one of its nodes."""

import asyncio
import contextlib
import math
import shlex
from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

import structlog

from connectors.log import Log, TopicInfo, TopicSpec
from connectors.record_batch import read_header
from schemas.access_errors import KafkaAccessError
from schemas.errors import (
    LogError,
    LogUnavailableError,
    MalformedMessageError,
    SchemaRegistryError,
    TopicMismatchError,
    UnknownPartitionError,
    WriterFencedError,
)
from schemas.registry import Record
from streams.mirror import status
from streams.mirror.io.acls import follow_acls
from streams.mirror.io.group_sync import GroupSync
from streams.mirror.io.registry import Registry
from streams.mirror.io.schemas import KnownIds, SchemaTranslator
from streams.mirror.io.slots import Place, Position, Slot, Slots, Stored
from streams.mirror.rules import (
    BATCH_BYTES_MAX,
    PRIORITIES,
    SAME_NAMED,
    Rule,
    Rules,
    rule_for,
    target_name,
    target_settings,
)
from streams.mirror.status import CopyStatus
from streams.mirror.units import EARLIEST, LATEST, NOTHING, Range, UnitReader, fitted, largest_batch
from streams.settings_topic import load_settings, save_setting
from transport.amst.traffic import Traffic

log = structlog.get_logger(__name__)

COMMIT_BYTES: Final = 8 << 20  # of one transaction; one larger range has one of its own
RETRY_S: Final = 10.0  # before a partition that Kafka did not give or take is tried again
SLOT_RETRY_S: Final = 1.0  # before a slot that could not be opened, or a new topic, is tried again


@dataclass(slots=True)
class _Copy:
    """One partition that is copied, or should be.

    Attributes:
        generation: Of the last position that was asked for; older ranges are dropped.
        next_offset: What comes next; `NOTHING` while it is not being copied.
        topic_id: Of the source's topic that the offsets belong to.
        position: What was stored when it began, or by us since.
        retry_s: When to begin, monotonic; infinite: an operator has to decide.
        was_refused: Kafka failed its last transaction: the next one holds no other partition.
        turn: Who opens its batches: one range after the other.
    """

    place: Place
    rule: Rule
    topic: TopicInfo
    target: TopicInfo
    status: CopyStatus
    generation: int = 0
    next_offset: int = NOTHING
    topic_id: str = ""
    position: Position | None = None
    retry_s: float = 0.0
    was_refused: bool = False
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)


@dataclass(frozen=True, slots=True)
class TargetSettings:
    """What all sessions of a node share.

    Attributes:
        region: Our region.
        partition_count: Partitions of `dwcp.state`: as many slots.
        replication_factor: Copies of the topics that we create.
        commit_s: Least time between two transactions of a slot.
    """

    region: str
    partition_count: int
    replication_factor: int = 1
    commit_s: float = 0.1


@dataclass(frozen=True, slots=True)
class TargetState:
    """What outlives a session.

    Attributes:
        rules: What is wanted of other regions now.
        copies: Status of each partition, by region and place.
        heard: When the last answer of a region came, monotonic seconds.
        groups: Carries the positions of consumer groups.
        registry: Our region's Schema Registry, if it has one.
        schema_ids: What ids of other regions' registries are in ours.
    """

    log: Log
    slots: Slots
    rules: Rules
    groups: GroupSync
    copies: dict[tuple[str, Place], CopyStatus] = field(default_factory=dict)
    heard: dict[str, float] = field(default_factory=dict)
    registry: Registry | None = None
    schema_ids: KnownIds = field(default_factory=dict)


class MirrorTarget:
    """The target's end of one session.

    Args:
        settings: Of the node.
        state: What outlives the session.
        source: Region whose topics are taken in.
        partitions: Partitions of `dwcp.state` that both nodes hold: our slots.
        ask: Sends a `MirrorRequest`.

    Attributes:
        source: As given; `partitions` likewise.
    """

    def __init__(
        self,
        settings: TargetSettings,
        state: TargetState,
        source: str,
        partitions: Collection[int],
        ask: Callable[[Record], None],
    ) -> None:
        self._settings = settings
        self._state = state
        self.source = source
        self.partitions = partitions
        self._ask = ask
        self._answers: asyncio.Queue[Record | None] = asyncio.Queue()
        self._positions: list[Record] = []
        self._copies: dict[Place, _Copy] = {}
        self._readers = {flow: UnitReader() for flow in PRIORITIES.values()}
        self._waiting = {number: deque[Range]() for number in partitions}
        self._came = {number: asyncio.Event() for number in partitions}
        self._unsettled: set[int] = set()
        self._groups_asked: list[asyncio.Future[None]] = []
        self._schemas = SchemaTranslator(source, state.registry, state.schema_ids, ask)
        self._untranslated: asyncio.Queue[tuple[_Copy, Range]] = asyncio.Queue()

    def on_answer(self, answer: Record) -> None:
        """Take a `MirrorAnswer`."""
        self._answers.put_nowait(answer)

    async def ask_groups(self) -> None:
        """Ask what consumer groups have read, and wait for the answer."""
        self._groups_asked.append(asyncio.get_running_loop().create_future())
        number = len(self._groups_asked)
        self._ask({"topics": None, "positions": [], "durable": [], "groups_asked": number})
        await self._groups_asked[number - 1]

    def on_change(self) -> None:
        """Look at the rules again, and at what is not being copied."""
        self._answers.put_nowait(None)

    def on_unit(self, traffic: Traffic, unit: bytes) -> None:
        """Take a unit of the flow of a class of traffic.

        Raises:
            ProtocolError: It is damaged, or leaves a hole.
        """
        for part in self._readers[traffic].read(unit):
            copy = self._copies.get((part.topic, part.partition))
            if copy is None or part.generation != copy.generation or copy.next_offset == NOTHING:
                continue  # it was under way when we asked anew
            if copy.next_offset not in (part.from_offset, EARLIEST, LATEST):
                raise MalformedMessageError(
                    f"{part.topic}/{part.partition}: {copy.next_offset} is wanted, and the range "
                    f"begins at {part.from_offset}"
                )
            copy.next_offset = part.to_offset
            if copy.rule.schema_ids:
                self._untranslated.put_nowait((copy, part))
            else:
                self._line_up(part)

    def _line_up(self, part: Range) -> None:
        number = part.partition % self._settings.partition_count
        self._waiting[number].append(part)
        self._came[number].set()

    async def _translate_all(self, tasks: asyncio.TaskGroup) -> None:
        while True:
            tasks.create_task(self._translate(*await self._untranslated.get()))

    async def _translate(self, copy: _Copy, part: Range) -> None:
        """Line a range up with the schema ids of our registry.

        If they cannot be had the source is told to stop, so that the copy takes no room from
        others, and it begins again where it ended once they are known.
        """
        async with copy.turn:
            generation = part.generation
            while copy.generation == generation:  # else it was asked for anew, or removed
                try:
                    batches = await self._schemas.translated(copy.rule, part.topic, part.batches)
                except SchemaRegistryError as error:
                    if copy.generation == part.generation:
                        self._stop(copy, f"{error.reason}: {error}", math.inf)
                        self._send()
                        generation = copy.generation
                    await asyncio.sleep(RETRY_S)
                else:
                    if generation == part.generation:
                        self._line_up(part._replace(batches=batches))
                    elif copy.generation == generation:
                        copy.retry_s = 0.0
                    return

    async def run(self) -> None:
        """Ask, and store what comes, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._translate_all(tasks))
            for number in self._waiting:
                tasks.create_task(self._run_slot(number))
            self._ask_for_topics()
            while True:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(RETRY_S):
                        answer = await self._answers.get()
                    if answer is None:
                        self._ask_for_topics()
                    else:
                        await self._take_answer(answer)
                self._unsettled.update(self._waiting)
                for came in self._came.values():
                    came.set()

    def _ask_for_topics(self) -> None:
        rules = self._state.rules.of(self.source)
        names = sorted({rule.topic for rule in rules})
        acls = sorted({rule.topic for rule in rules if rule.follow_acls})
        self._ask({"topics": names, "positions": [], "durable": [], "acls": acls})

    async def _take_answer(self, answer: Record) -> None:
        self._state.heard[self.source] = asyncio.get_running_loop().time()
        for one in answer["lag"]:
            copy = self._copies.get((one["topic"], one["partition"]))
            if copy is not None:
                is_going = copy.next_offset != NOTHING
                copy.status.note_lag(one["records"], one["age_ms"] / 1_000, is_going=is_going)
        for one in answer["errors"]:
            copy = self._copies.get((one["topic"], one["partition"]))
            if copy is not None and copy.generation == one["generation"]:
                self._stop(copy, f"{one['reason']}: {one['text']}")
        self._schemas.hear(answer.get("schemas", ()))
        if answer.get("groups"):
            await self._hear_groups(answer["groups"])
        if answer["topics"] is not None:
            await self._choose(answer["topics"])

    async def _hear_groups(self, said: Record) -> None:
        try:
            await self._state.groups.hear(self.source, self.partitions, said)
        except LogError as error:
            log.warning("groups.unknown", error=str(error))
            return
        for asked in self._groups_asked[: said["asked"]]:
            if not asked.done():
                asked.set_result(None)

    async def _choose(self, topics: Sequence[Record]) -> None:
        """Take the source's list of topics: begin new copies, forget those that are gone."""
        rules = self._state.rules.of(self.source)
        later = await self._follow_acls(rules, topics)
        wanted: set[Place] = set()
        for record in topics:
            rule = rule_for(rules, record["name"])
            if rule is None or record["name"] in later:
                continue
            refusal, acls, _ = map(record.pop, ("refusal", "acls", "no_acls"))
            topic, target = (
                TopicInfo(**record),
                TopicInfo(target_name(rule, record["name"]), "", 0, {}),
            )
            try:
                if not refusal:
                    target = await self._prepared(rule, topic, acls)
            except (KafkaAccessError, TopicMismatchError) as error:
                refusal = f"{error.reason}: {error}"
            except LogError as error:
                self._look_again(error)
                later.add(topic.name)
                continue
            for partition in range(topic.partition_count):
                if partition % self._settings.partition_count in self._waiting:
                    wanted.add((topic.name, partition))
                    known = CopyStatus("", resumed_ms=rule.resumed_ms)
                    self._want(_Copy((topic.name, partition), rule, topic, target, known))
                    if refusal:
                        self._stop(self._copies[topic.name, partition], refusal)
        for place in [one for one in self._copies.keys() - wanted if one[0] not in later]:
            gone = self._copies.pop(place)
            gone.target = gone.target._replace(name="")
            self._request(gone, NOTHING)
            self._state.copies.pop((self.source, place), None)

    def _want(self, copy: _Copy) -> None:
        known = self._copies.setdefault(copy.place, copy)
        is_other = known.target.topic_id != copy.target.topic_id  # it was refused, or is made anew
        is_shaped = _shape(known.rule) != _shape(copy.rule)
        if is_other or is_shaped:
            self._request(known, NOTHING)
            known.retry_s = 0.0
        known.rule, known.topic, known.target = copy.rule, copy.topic, copy.target
        known.status = self._state.copies.setdefault((self.source, copy.place), copy.status)
        known.status.target = copy.target.name

    async def _settle(self, copy: _Copy) -> None:
        """Do with a copy what its rule wants.

        Raises:
            LogError: Its slot cannot be opened.
        """
        rule, known = copy.rule, copy.status
        if rule.paused:
            if copy.next_offset != NOTHING:
                self._request(copy, NOTHING)
            known.state, known.reason, copy.retry_s = status.PAUSED, "paused by command", 0.0
        elif copy.next_offset == NOTHING and copy.target.topic_id:
            if known.trouble and known.resumed_ms < rule.resumed_ms:
                await self._resume(copy)
            elif copy.retry_s <= asyncio.get_running_loop().time():
                await self._begin_where_it_ended(copy)

    async def _resume(self, copy: _Copy) -> None:
        """Go on where an operator wants it, unless another node has done so."""
        rule, known = copy.rule, copy.status
        await self._slot(copy).open()
        if self._reached(copy) != known.trouble_at:
            known.trouble = ""
        offset = {"latest": LATEST, "earliest": EARLIEST}.get(rule.resume_at)
        if offset == EARLIEST and known.trouble == status.TOO_LARGE:
            offset = None  # the earliest that is not copied yet is where it ended
        if known.trouble == status.TOO_LARGE and rule.resume_at == "next":
            await self._skip_record(copy)
        elif known.trouble and offset is not None:
            await self._begin(copy, offset, copy.topic.topic_id)
        else:
            known.resumed_ms = rule.resumed_ms
            await self._begin_where_it_ended(copy)

    async def _skip_record(self, copy: _Copy) -> None:
        """Go on behind the next record, and store that at once: perhaps no other follows."""
        offset, topic_id, _ = self._slot(copy).positions[copy.place]
        await self._begin(copy, offset + 1, topic_id)
        if copy.next_offset != NOTHING:
            self._line_up(Range(*copy.place, copy.generation, offset, offset + 1, ()))
            log.warning("mirror.skipped", topic=copy.place[0], partition=copy.place[1], at=offset)

    def _reached(self, copy: _Copy) -> int:
        """Return the source's offset that is stored; -1: none."""
        position = self._slot(copy).positions.get(copy.place)
        return -1 if position is None else position.offset

    async def _prepared(self, rule: Rule, topic: TopicInfo, acls: list[Record] | None) -> TopicInfo:
        """Create the copy of a topic, or give it as many partitions, and settings if wanted."""
        log_, name = self._state.log, target_name(rule, topic.name)
        factor = self._settings.replication_factor
        settings = target_settings(topic.settings, factor)
        found = await log_.describe_topics([name])
        if found and rule.follow_settings and found[0].settings != settings:
            await self._set_settings(name, settings)
        elif found and not found[0].settings and await self._is_unused(name):
            # Kafka created it for a consumer, perhaps with fewer replicas.
            del settings["min.insync.replicas"]
            with contextlib.suppress(KafkaAccessError):  # it is copied all the same
                await self._set_settings(name, settings)
        if not found:
            if rule.follow_acls and acls is None:
                raise KafkaAccessError(f"{name} is created once a link says who may read the topic")
            await self._note_name(rule, topic.name)
            spec = TopicSpec(name, topic.partition_count, factor, settings)
            for warning in await log_.create_topics([spec]):
                log.warning("topic.weaker", text=warning)
            log.info("mirror.created", topic=name, partitions=topic.partition_count)
        elif found[0].partition_count < topic.partition_count:
            await log_.grow_topic(name, topic.partition_count)
        else:
            return found[0]
        found = await log_.describe_topics([name])
        if not found or found[0].partition_count < topic.partition_count:
            raise LogUnavailableError(f"the broker that answers does not know all of {name} yet")
        return found[0]

    async def _is_unused(self, name: str) -> bool:
        return not any((await self._state.log.end_offsets(name)).values())

    async def _set_settings(self, name: str, settings: Mapping[str, str]) -> None:
        """Set them; a copy goes on without those that its cluster refuses."""
        try:
            await self._state.log.set_topic_settings(name, settings)
        except (KafkaAccessError, LogUnavailableError):
            raise
        except LogError as error:
            log.warning("mirror.settings_refused", topic=name, error=str(error))
        else:
            log.info("mirror.settings", topic=name, settings=settings)

    async def _follow_acls(self, rules: Sequence[Rule], topics: Sequence[Record]) -> set[str]:
        """Let ACLs follow to the copies; topics are refused if Kafka does not let us.

        Returns:
            Topics whose ACLs are not there yet.
        """
        wanted: dict[str, Record] = {}
        for one in topics:
            rule = rule_for(rules, one["name"])
            if rule and rule.follow_acls:
                one["refusal"] = one["refusal"] or one["no_acls"]
                if one["acls"] is not None and not one["refusal"]:
                    wanted[target_name(rule, one["name"])] = one
        try:
            if wanted:
                acls = {copy: one["acls"] for copy, one in wanted.items()}
                await follow_acls(self._state.log, acls)
        except KafkaAccessError as error:
            for one in wanted.values():
                one["refusal"] = f"{error.reason}: {error}"
        except LogError as error:
            self._look_again(error)
            return {one["name"] for one in wanted.values()}
        return set()

    def _look_again(self, error: LogError) -> None:
        """Ask for the topics once more, soon."""
        log.warning("mirror.later", error=str(error))
        asyncio.get_running_loop().call_later(SLOT_RETRY_S, self.on_change)

    async def _begin_where_it_ended(self, copy: _Copy) -> None:
        slot = self._slot(copy)
        await slot.open()
        if not await self._batch_limit(slot, copy):
            return
        position = slot.positions.get(copy.place)
        if position is None or position.target_id != copy.target.topic_id:
            try:
                is_empty = await self._is_empty(copy) and not await self._is_own(copy)
            except LogError as error:
                self._stop(copy, f"{error.reason}: {error}")
                return
            if is_empty:
                await self._begin(copy, EARLIEST, copy.topic.topic_id)
                return
            await slot.close()  # another node may have written since we read the positions
            await slot.open()
            position = slot.positions.get(copy.place)
        if position is None or position.target_id != copy.target.topic_id:
            copy.position = position
            self._stop(
                copy,
                f"UnknownPosition: {copy.target.name} holds records, and it is not known which of "
                "the source they are",
            )
        else:
            await self._begin(copy, position.offset, position.topic_id)

    async def _is_empty(self, copy: _Copy) -> bool:
        """Tell whether a copy holds no record that a reader sees; aborted ones may be there."""
        name, partition = copy.target.name, copy.place[1]
        at = await self._state.log.start_offsets(name, [partition])
        end = (await self._state.log.end_offsets(name, [partition]))[partition]
        async with contextlib.aclosing(self._state.log.tail(name, at)) as tail:
            while at[partition] < end:
                for part in await anext(tail):
                    if part.records:
                        return False
                    at[partition] = part.to_offset
        return True

    async def _is_own(self, copy: _Copy) -> bool:
        """Tell whether a topic of the same name has records that we did not copy."""
        known, name = self._state.rules.same_named, f"{self.source}/{copy.place[0]}"
        if not copy.rule.same_name or name in known:
            return False
        await load_settings(self._state.log, SAME_NAMED, lambda one, _: known.add(one))
        return name not in known and not await self._is_unused(copy.target.name)

    async def _note_name(self, rule: Rule, topic: str) -> None:
        """Note, for all nodes, that a topic of the same name here is a copy, not ours to ship.

        This has to be before the copy is there, and before its records are asked for: so one region
        of any ring refuses, and there is no loop.
        """
        rules, name = self._state.rules, f"{self.source}/{topic}"
        if rule.same_name and name not in rules.same_named:
            await save_setting(self._state.log, f"{SAME_NAMED}{name}", value=True)
            rules.same_named.add(name)

    async def _begin(self, copy: _Copy, offset: int, topic_id: str) -> None:
        await self._note_name(copy.rule, copy.place[0])
        if self._copies.get(copy.place) is not copy or not copy.target.topic_id:
            return  # it was removed or refused meanwhile
        if copy.status.state == status.PAUSED:  # what else held it up may not be over yet
            copy.status.note_going()
        copy.position = self._slot(copy).positions.get(copy.place)
        copy.topic_id = topic_id
        self._request(copy, offset)

    def _request(self, copy: _Copy, offset: int) -> None:
        copy.generation += 1
        copy.next_offset = offset
        position = {
            "topic": copy.place[0],
            "partition": copy.place[1],
            "topic_id": copy.topic_id,
            "offset": offset,
            "generation": copy.generation,
            "priority": copy.rule.priority,
            "bytes_per_s": round(copy.rule.limit_mib_s * (1 << 20)),
            "target": copy.target.name,
        }
        self._positions.append(position)

    def _send(self) -> None:
        """Ask for what was noted by `_request`."""
        if self._positions:
            self._ask({"topics": None, "positions": self._positions, "durable": []})
            self._positions = []

    def _stop(self, copy: _Copy, reason: str, retry_s: float = RETRY_S) -> None:
        """Copy no more of a partition, for a while or until it is resumed; the others go on.

        Args:
            copy: The partition.
            reason: What happened, in one word, then in a sentence; the way out is added.
            retry_s: How long to wait, unless it is one of `status.TROUBLES`.
        """
        kind, state = reason.partition(":")[0], status.WAITING
        if kind in status.TROUBLES and self._slot(copy).positions.get(copy.place) != copy.position:
            kind, retry_s = "", SLOT_RETRY_S  # another node went on: we asked from where it began
        if kind in status.TROUBLES:
            if not copy.status.trouble:  # what was decided before is not about this
                copy.status.resumed_ms = copy.rule.resumed_ms
            copy.status.trouble, copy.status.trouble_at = kind, self._reached(copy)
            regions = f"--from {self.source} --to {self._settings.region}"
            command = f"dwcp mirror resume {shlex.quote(copy.rule.topic)} {regions}"
            if kind == status.TOO_LARGE:
                reason += f"; to leave out this record: `{command} --at next`: see docs/mirror.md"
            else:
                reason += f"; to go on: `{command} --at earliest`, or latest: see docs/mirror.md"
        if kind in status.TROUBLES or not copy.target.topic_id:  # or it is refused
            state, retry_s = status.STOPPED, math.inf
        if reason != copy.status.reason:
            topic, partition = copy.place
            log.warning(
                "mirror.held_up", topic=topic, partition=partition, state=state, text=reason
            )
        copy.status.state, copy.status.reason = state, reason
        copy.retry_s = asyncio.get_running_loop().time() + retry_s
        self._request(copy, NOTHING)

    def _slot(self, copy: _Copy) -> Slot:
        number = copy.place[1] % self._settings.partition_count
        return self._state.slots.get(self.source, number)

    async def _run_slot(self, number: int) -> None:
        """Begin the copies of one slot and store what comes; no other slot waits for it.

        While one transaction is written the next gathers.
        """
        waiting, loop = self._waiting[number], asyncio.get_running_loop()
        while True:
            self._came[number].clear()
            if not waiting and number not in self._unsettled:
                await self._came[number].wait()
            due = loop.time()
            try:
                if number in self._unsettled:
                    self._unsettled.remove(number)
                    for copy in self._copies_of(number):
                        await self._settle(copy)
                    self._send()
                    await self._state.slots.get(self.source, number).save_maps()
                if waiting:
                    due += self._settings.commit_s
                    await self._store(number, _by_place(_next_ranges(waiting)))
            except LogError as error:  # Kafka is away, or another node has the slot now
                log.warning("mirror.slot_failed", slot=number, error=str(error))
                waiting.clear()
                for copy in self._copies_of(number):
                    if copy.next_offset != NOTHING or copy.retry_s <= loop.time():
                        self._stop(copy, f"{error.reason}: {error}", SLOT_RETRY_S)
                self._send()
                due = loop.time() + SLOT_RETRY_S
                self._unsettled.add(number)
            await asyncio.sleep(due - loop.time())

    def _copies_of(self, number: int) -> list[_Copy]:
        count = self._settings.partition_count
        return [copy for copy in self._copies.values() if copy.place[1] % count == number]

    async def _store(self, number: int, ranges: Mapping[Place, list[Range]]) -> None:
        """Store ranges together; if Kafka does not take them, one partition after the other.

        Raises:
            WriterFencedError: Another node has the slot now, or a transaction took too long.
            LogError: The slot cannot be opened.
        """
        slot = self._state.slots.get(self.source, number)
        await slot.open()
        copies = [self._copies[place] for place in ranges if place in self._copies]
        together = [copy for copy in copies if not copy.was_refused]
        alone = [copy for copy in copies if copy.was_refused]
        if error := await self._commit(slot, together, ranges):
            log.warning("mirror.again", slot=number, error=str(error))
            alone = copies
        for copy in alone:
            began_s = asyncio.get_running_loop().time()
            await slot.open()
            error = await self._commit(slot, [copy], ranges)
            copy.was_refused = error is not None
            if error is not None:
                took_s = asyncio.get_running_loop().time() - began_s
                self._set_aside(copy, error, max(RETRY_S, 2 * took_s))

    async def _batch_limit(self, slot: Slot, copy: _Copy, wanted_bytes: int = 0) -> int:
        """Return the largest batch that a copy takes; 0 if it takes none now, and was set aside."""
        try:
            return await slot.check(copy.target.name, copy.place[1], wanted_bytes)
        except UnknownPartitionError as error:
            self._set_aside(copy, error, RETRY_S)
            self.on_change()  # somebody deleted the copy: make it anew
        except LogError as error:
            self._set_aside(copy, error, SLOT_RETRY_S)
        return 0

    def _set_aside(self, copy: _Copy, error: LogError, retry_s: float) -> None:
        """Go on without a partition that Kafka does not take now."""
        if self._copies.get(copy.place) is copy:  # else nobody wants it any more
            # Kafka does not say which record is too large, so none can be left out.
            kind = "BatchRefused" if error.reason == status.TOO_LARGE else error.reason
            self._stop(copy, f"{kind}: {error}", retry_s)
            self._send()

    async def _commit(
        self, slot: Slot, copies: Sequence[_Copy], ranges: Mapping[Place, list[Range]]
    ) -> LogError | None:
        """Store what came for some copies in one transaction; returns why Kafka did not take it."""
        ready = [(copy, await self._fitted(slot, copy, ranges[copy.place])) for copy in copies]
        ready = [(copy, parts) for copy, parts in ready if self._is_next(slot, copy, parts)]
        stored = [_stored(copy, parts) for copy, parts in ready]
        if not stored:
            return None
        try:
            await slot.commit(stored)
        except WriterFencedError:
            raise
        except LogError as error:
            return error
        self._note_stored(stored)
        for copy, (*_, last) in ready:
            if last.too_large_bytes and last.generation == copy.generation:
                self._stop(copy, _too_large(last, copy.target.name))
                self._send()
        return None

    async def _fitted(self, slot: Slot, copy: _Copy, ranges: Sequence[Range]) -> list[Range]:
        """Return what a copy takes now of the ranges that came for it."""
        current = [one for one in ranges if one.generation == copy.generation]
        largest = largest_batch(current)
        if not current or not (limit := await self._batch_limit(slot, copy, largest)):
            return []
        return current if largest <= limit else await asyncio.to_thread(fitted, current, limit)

    def _is_next(self, slot: Slot, copy: _Copy, ranges: Sequence[Range]) -> bool:
        """Tell whether ranges go on from what is stored; if that has moved, they are asked anew."""
        if not ranges or ranges[0].generation != copy.generation:
            return False
        if slot.positions.get(copy.place) != copy.position:
            # Another node wrote meanwhile, or we did and the answer was lost.
            self._request(copy, NOTHING)
            copy.retry_s = 0.0
            self._unsettled.add(copy.place[1] % self._settings.partition_count)
            return False
        return True

    def _note_stored(self, stored: Sequence[Stored]) -> None:
        durable = []
        for place, _, batches, position in stored:
            if (copy := self._copies.get(place)) is not None:
                copy.position = position
                copy.status.resumed_ms, copy.status.trouble = copy.rule.resumed_ms, ""
                copy.status.note_going()
                copy.status.records += sum(read_header(batch).record_count for batch in batches)
                copy.status.bytes += sum(map(len, batches))
            durable.append({"topic": place[0], "partition": place[1], "offset": position.offset})
        self._ask({"topics": None, "positions": [], "durable": durable})


def _stored(copy: _Copy, ranges: Sequence[Range]) -> Stored:
    reached = Position(ranges[-1].to_offset, copy.topic_id, copy.target.topic_id)
    return Stored(copy.place, copy.target.name, [b for one in ranges for b in one.batches], reached)


def _too_large(last: Range, copy: str) -> str:
    """Name the record behind a range that it ended for."""
    limit = f"{copy} takes (to copy it, raise max.message.bytes and resume)"
    if last.too_large_bytes > BATCH_BYTES_MAX:
        limit = f"a link carries ({BATCH_BYTES_MAX:,})"
    return (
        f"{status.TOO_LARGE}: {last.topic}/{last.partition}: the record at offset {last.to_offset} "
        f"has {last.too_large_bytes:,} bytes, more than {limit}"
    )


def _shape(rule: Rule) -> tuple[object, ...]:
    """Return what cannot change while ranges are under way."""
    return rule.priority, rule.limit_mib_s, rule.schema_ids


def _next_ranges(waiting: deque[Range]) -> list[Range]:
    """Take what goes into one transaction."""
    ranges = [waiting.popleft()]
    room = COMMIT_BYTES - ranges[0].size_bytes
    while waiting and (room := room - waiting[0].size_bytes) >= 0:
        ranges.append(waiting.popleft())
    return ranges


def _by_place(ranges: Sequence[Range]) -> dict[Place, list[Range]]:
    found: dict[Place, list[Range]] = {}
    for one in ranges:
        found.setdefault((one.topic, one.partition), []).append(one)
    return found
