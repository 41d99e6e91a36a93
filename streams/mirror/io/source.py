"""Ships topics of this region, within one session with a node of another one."""

import asyncio
import contextlib
from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from typing import Final

import structlog

from connectors.log import BatchReader, FetchedBatches, Log, TopicAcl, TopicInfo
from schemas.access_errors import KafkaAccessError
from schemas.errors import (
    DwcpError,
    LogError,
    OffsetOutOfRangeError,
    ResidencyError,
)
from schemas.log_trouble import (
    HINT,
    LogTruncatedError,
    RetentionOverrunError,
    TopicRecreatedError,
)
from schemas.registry import Record
from streams.mirror.groups import Home
from streams.mirror.io.acls import readers
from streams.mirror.io.group_sync import Committed, GroupSync
from streams.mirror.io.peer_lags import wall_ms
from streams.mirror.io.registry import Registry
from streams.mirror.io.schemas import describe_schema
from streams.mirror.io.slots import Place
from streams.mirror.lag import Lag
from streams.mirror.rules import (
    BATCH_BYTES_MAX,
    PRIORITIES,
    Rules,
    is_internal,
    refusal,
    wanted_topics,
)
from streams.mirror.units import (
    EARLIEST,
    LATEST,
    NOTHING,
    Range,
    UnitWriter,
    beginning,
    fitted,
    largest_batch,
)
from streams.residency import Residency
from transport.amst.traffic import Traffic

log = structlog.get_logger(__name__)

LIST_S: Final = 10.0  # between looks for new topics and partitions
LAG_S: Final = 1.0
GROUPS_S: Final = 1.0
UNIT_BYTES: Final = 1 << 20  # a larger batch has a unit of its own
ENCODED_INLINE_BYTES: Final = 65_536  # more is encoded in a thread
END_TRIES: Final = 10  # before a log counts as truncated
PARTITION_SHARE: Final = 4  # one partition may fill this part of the window, one in so many


@dataclass(slots=True)
class _Flight:
    """One partition that is being shipped.

    Attributes:
        bytes_per_s: Of the whole topic, at most; 0: no limit.
        sent: (offset behind, bytes) of each range that is not durable at the target yet.
    """

    traffic: Traffic
    generation: int
    lag: Lag
    bytes_per_s: int = 0
    sent: deque[tuple[int, int]] = field(default_factory=deque)
    bytes: int = 0


@dataclass(frozen=True, slots=True)
class SourceSettings:
    """What all sessions of a node share.

    Attributes:
        has_window: Encode by `window`, not `raw`.
        window_bytes: What may be under way of one class of traffic and not yet durable.
        flush_s: Least time between units, so that small batches travel together.
        regions: All peers of this region.
        own_rules: What this region itself takes from others.
        residency: What must not leave the region.
        groups: Knows what consumer groups have read; None: nobody does.
        registry: Its Schema Registry, if it has one.
    """

    has_window: bool
    window_bytes: int
    flush_s: float
    regions: Collection[str]
    own_rules: Rules
    residency: Residency
    groups: GroupSync | None = None
    registry: Registry | None = None


class MirrorSource:
    """The source's end of one session.

    Args:
        settings: Of the node.
        log_: The region's log.
        target: Region that asks.
        lags: How far it is behind, by place; outlives the session.
        answer: Sends a `MirrorAnswer`.
        submit: Queues a unit of a class of traffic.

    Attributes:
        shipped_bytes: Size of all batches shipped, as producers compressed them.
    """

    def __init__(
        self,
        settings: SourceSettings,
        log_: Log,
        target: str,
        lags: dict[Place, Lag],
        link: tuple[Callable[[Record], None], Callable[[Traffic, bytes], None]],
    ) -> None:
        self._settings = settings
        self._log = log_
        self._target = target
        self._lags = lags
        self._answer, self._submit = link
        self.shipped_bytes = 0
        self._requests: asyncio.Queue[Record] = asyncio.Queue()
        self._group_questions: asyncio.Queue[int] = asyncio.Queue()
        self._schema_questions: asyncio.Queue[Record] = asyncio.Queue()
        self._patterns: list[str] = []
        self._acls_of: list[str] = []
        self._topics: dict[str, TopicInfo] = {}
        self._told: list[Record] | None = None
        self._flights: dict[Place, _Flight] = {}
        self._paused: set[Place] = set()
        self._paid_until_s: dict[str, float] = {}  # by topic: what was sent of it takes so long
        self._under_way = dict.fromkeys(PRIORITIES.values(), 0)
        self._writers = {
            traffic: UnitWriter(has_window=settings.has_window) for traffic in PRIORITIES.values()
        }
        self._reader: BatchReader | None = None
        self._opening = asyncio.Lock()
        self._is_reading = asyncio.Event()
        self._list_due_s: float | None = None  # not before the target has said what it wants

    def on_request(self, request: Record) -> None:
        """Take a `MirrorRequest`."""
        for one in request["durable"]:  # at once: it lets the next units go
            self._on_durable((one["topic"], one["partition"]), one["offset"])
        if asked := request.get("groups_asked"):
            self._group_questions.put_nowait(asked)
        for one in request.get("schemas", ()):
            self._schema_questions.put_nowait(one)
        if request["topics"] is not None or request["positions"]:
            self._requests.put_nowait(request)

    async def run(self) -> None:
        """Answer and ship until cancelled.

        Raises:
            LogError: Kafka is away.
        """
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._ship_all(tasks))
                tasks.create_task(self._tell_lag())
                tasks.create_task(self._tell_schemas(tasks))
                if self._settings.groups is not None:
                    tasks.create_task(self._tell_groups(self._settings.groups))
                while True:
                    await self._take_requests()
        finally:
            if self._reader is not None:
                await self._reader.close()

    async def _take_requests(self) -> None:
        request: Record = {"topics": None, "positions": []}
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout_at(self._list_due_s):
                request = await self._requests.get()
        if request["topics"] is not None:
            self._patterns, self._told = request["topics"], None
            self._acls_of = request.get("acls", [])
        if request["topics"] is not None or not request["positions"]:
            self._list_due_s = asyncio.get_running_loop().time() + LIST_S
            try:
                await self._list_topics()
            except LogError as error:  # what is being shipped goes on
                log.warning("mirror.topics_unknown", error=str(error))
        # The last word on each partition, all at once: one whose broker is away takes its time.
        last = {(one["topic"], one["partition"]): one for one in request["positions"]}
        await asyncio.gather(*(self._follow_or_say(*item) for item in last.items()))

    async def _follow_or_say(self, place: Place, position: Record) -> None:
        try:
            await self._follow(place, position)
        except DwcpError as error:
            self._say(place, position["generation"], error)

    def _say(self, place: Place, generation: int, error: DwcpError) -> None:
        """Tell the target why a partition comes no more."""
        one = {
            "topic": place[0],
            "partition": place[1],
            "generation": generation,
            "reason": error.reason,
            "text": str(error).removesuffix(f"; {HINT}"),  # a copy has another way out
        }
        self._answer({"topics": None, "lag": [], "errors": [one]})

    async def _list_topics(self) -> None:
        """Tell the target which of our topics it asked for, if that has changed."""
        if not self._patterns:
            found: list[TopicInfo] = []
        else:
            regions = self._settings.regions
            names = wanted_topics(self._patterns, await self._log.list_topics(), regions)
            found = await self._log.describe_topics(names) if names else []
        self._stop_recreated({one.name: one for one in found})
        for place in [one for one in self._lags if one[0] not in self._topics]:
            del self._lags[place]  # the target wants it no more
        acls, no_acls = await self._topic_acls()
        topics = [
            one._asdict()
            | {
                "settings": dict(one.settings),
                "acls": readers(acls, one.name) if self._has_acls(one.name) else None,
                "no_acls": no_acls,
                "refusal": self._refusal(one.name),
            }
            for one in found
        ]
        if topics != self._told:
            self._told = topics
            self._answer({"topics": topics, "lag": [], "errors": []})

    def _has_acls(self, topic: str) -> bool:
        return any(fnmatchcase(topic, one) for one in self._acls_of)

    async def _topic_acls(self) -> tuple[list[TopicAcl], str]:
        """Return who may read our topics, if that is wanted, or why we cannot say it."""
        try:
            return (await self._log.topic_acls() if self._acls_of else []), ""
        except KafkaAccessError as error:
            return [], f"{error.reason}: at the source: {error}"

    def _refusal(self, topic: str) -> str:
        """Return why a topic must not go there, whatever the target's configuration says."""
        if is_internal(topic):
            return "it is Kafka's or DWCP's own topic"
        return self._settings.residency.refusal(topic, self._target) or refusal(
            topic, self._settings.own_rules, self._settings.regions
        )

    def _stop_recreated(self, found: Mapping[str, TopicInfo]) -> None:
        for place, flight in list(self._flights.items()):
            known, now = self._topics.get(place[0]), found.get(place[0])
            if known is not None and now is not None and known.topic_id != now.topic_id:
                self._forget(place)
                error = TopicRecreatedError(*place, known.topic_id, now.topic_id)
                self._say(place, flight.generation, error)
        self._topics = dict(found)

    async def _follow(self, place: Place, position: Record) -> None:
        """Ship a partition from a position on, or no more of it.

        Raises:
            DwcpError: The log is not what it was.
        """
        self._forget(place)
        offset = position["offset"]
        if offset == NOTHING:
            if not position["target"]:
                self._lags.pop(place, None)
            return
        if text := self._refusal(place[0]):  # a target that was told so does not ask
            raise ResidencyError(text)
        topic = self._topics.get(place[0])
        if topic is not None and position["topic_id"] not in ("", topic.topic_id):
            raise TopicRecreatedError(*place, position["topic_id"], topic.topic_id)
        if offset == EARLIEST:
            offset = (await self._log.start_offsets(place[0], [place[1]]))[place[1]]
        elif offset == LATEST:
            offset = (await self._log.end_offsets(place[0], [place[1]]))[place[1]]
        async with self._opening:
            if self._reader is None:
                self._reader = await self._log.open_batches()
                self._is_reading.set()
        lag = self._lags.get(place)
        if lag is None or not lag.durable <= offset <= lag.end:  # else it is as old as it was
            lag = self._lags[place] = Lag(offset)
        lag.note_durable(offset)
        lag.is_read, lag.generation, lag.target = True, position["generation"], position["target"]
        traffic = PRIORITIES.get(position["priority"], Traffic.BULK)
        if offset != position["offset"]:  # the target stores it: it may not be the same tomorrow
            self._submit(traffic, beginning(*place, position["generation"], offset))
        rate = position["bytes_per_s"]
        self._flights[place] = _Flight(traffic, position["generation"], lag, rate)
        self._reader.follow(*place, offset)

    def _forget(self, place: Place) -> None:
        flight = self._flights.pop(place, None)
        if flight is not None:
            assert self._reader is not None, "it was followed"
            self._reader.unfollow(*place)
            flight.lag.is_read = False
            self._paused.discard(place)
            self._under_way[flight.traffic] -= flight.bytes
            self._resume()

    async def _ship_all(self, tasks: asyncio.TaskGroup) -> None:
        await self._is_reading.wait()
        assert self._reader is not None, "it is there"
        while True:
            found = await self._reader.read()
            due = asyncio.get_running_loop().time() + self._settings.flush_s
            for one in found:
                flight = self._flights.get((one.topic, one.partition))
                if flight is not None and one.error is not None:
                    self._forget((one.topic, one.partition))
                    tasks.create_task(self._give_up(one, one.error, flight.generation))
            for traffic, ranges in self._ranges(found).items():
                for group in _groups(await self._fitted(ranges)):
                    await self._ship(traffic, group)
            await asyncio.sleep(due - asyncio.get_running_loop().time())

    def _ranges(self, found: Sequence[FetchedBatches]) -> dict[Traffic, list[Range]]:
        ranges: dict[Traffic, list[Range]] = {}
        now_ms = wall_ms()
        for one in found:
            place = (one.topic, one.partition)
            flight = self._flights.get(place)
            if flight is None:
                continue
            flight.lag.note_end(max(one.end_offset, one.to_offset), now_ms)
            offsets = (one.from_offset, one.to_offset)
            part = Range(*place, flight.generation, *offsets, one.batches)
            ranges.setdefault(flight.traffic, []).append(part)
        return ranges

    async def _fitted(self, ranges: list[Range]) -> list[Range]:
        """Return ranges that the link carries; nothing is read behind a record that it does not."""
        if largest_batch(ranges) <= BATCH_BYTES_MAX:
            return ranges
        assert self._reader is not None, "they were read"
        ranges = await asyncio.to_thread(fitted, ranges, BATCH_BYTES_MAX)
        for one in ranges:
            flight = self._flights.get((one.topic, one.partition))
            if one.too_large_bytes and flight is not None and flight.generation == one.generation:
                self._reader.unfollow(one.topic, one.partition)
        return ranges

    async def _give_up(self, found: FetchedBatches, error: DwcpError, generation: int) -> None:
        """Say why a partition cannot go on, while the others do."""
        place = (found.topic, found.partition)
        if isinstance(error, OffsetOutOfRangeError):
            try:
                error = await self._why_out_of_range(place, found.from_offset) or error
            except LogError as other:
                error = other
        self._say(place, generation, error)

    async def _why_out_of_range(self, place: Place, wanted: int) -> DwcpError | None:
        known = self._topics.get(place[0])
        await self._list_topics()
        now = self._topics.get(place[0])
        if known is not None and now is not None and known.topic_id != now.topic_id:
            return TopicRecreatedError(*place, known.topic_id, now.topic_id)
        start = (await self._log.start_offsets(place[0], [place[1]]))[place[1]]
        if wanted < start:
            return RetentionOverrunError(*place, wanted, start)
        # A broker that was paused may take itself for the leader for a moment, and tell an old end.
        for _ in range(END_TRIES):
            end = (await self._log.end_offsets(place[0], [place[1]]))[place[1]]
            if wanted <= end:
                return None  # the target asks again
            await asyncio.sleep(LAG_S)
        return LogTruncatedError(*place, wanted, end)

    async def _ship(self, traffic: Traffic, ranges: Sequence[Range]) -> None:
        now_s = asyncio.get_running_loop().time()
        for one in ranges:
            flight = self._flights.get((one.topic, one.partition))
            if flight is not None and flight.generation == one.generation:
                size = one.size_bytes
                flight.sent.append((one.to_offset, size))
                flight.bytes += size
                self._under_way[traffic] += size
                if flight.bytes_per_s:
                    paid_s = max(now_s, self._paid_until_s.get(one.topic, 0.0))
                    self._paid_until_s[one.topic] = paid_s + size / flight.bytes_per_s
        self._pause()
        writer, size = self._writers[traffic], sum(one.size_bytes for one in ranges)
        self.shipped_bytes += size
        if size > ENCODED_INLINE_BYTES:
            unit = await asyncio.to_thread(writer.write, ranges)
        else:
            unit = writer.write(ranges)
        self._submit(traffic, unit)

    def _is_full(self, place: Place) -> bool:
        flight, window = self._flights[place], self._settings.window_bytes
        if flight.bytes_per_s:
            ahead_s = self._paid_until_s.get(place[0], 0.0) - asyncio.get_running_loop().time()
            if ahead_s > LAG_S:  # looked at as often
                return True
        return self._under_way[flight.traffic] > window or flight.bytes > window / PARTITION_SHARE

    def _pause(self) -> None:
        """Read no more of what the target has not stored; others go on."""
        assert self._reader is not None, "something was read"
        for place in self._flights:
            if place not in self._paused and self._is_full(place):
                self._paused.add(place)
                self._reader.pause(*place)

    def _resume(self) -> None:
        assert self._reader is not None, "something was read"
        for place in [p for p in self._paused if not self._is_full(p)]:
            self._paused.remove(place)
            self._reader.resume(*place)

    def _on_durable(self, place: Place, offset: int) -> None:
        flight = self._flights.get(place)
        if flight is None:
            return
        flight.lag.note_durable(offset)
        while flight.sent and flight.sent[0][0] <= offset:
            size = flight.sent.popleft()[1]
            flight.bytes -= size
            self._under_way[flight.traffic] -= size
        self._resume()

    async def _tell_lag(self) -> None:
        told: dict[Place, tuple[int, int, int]] = {}  # with the generation: one asked anew is told
        while True:
            await asyncio.sleep(LAG_S)
            if self._paused:
                self._resume()
            now_ms = wall_ms()
            lags = {
                place: (lag.generation, lag.records, lag.age_ms(now_ms))
                for place, lag in self._lags.items()
            }
            changed = [
                {"topic": place[0], "partition": place[1], "records": lag[1], "age_ms": lag[2]}
                for place, lag in lags.items()
                if told.get(place) != lag
            ]
            told = lags
            if self._patterns:  # also when nothing changed: the target hears that we are here
                self._answer({"topics": None, "lag": changed, "errors": []})

    async def _tell_schemas(self, tasks: asyncio.TaskGroup) -> None:
        """Answer questions about schemas, each on its own."""
        while True:
            tasks.create_task(self._tell_schema(await self._schema_questions.get()))

    async def _tell_schema(self, asked: Record) -> None:
        if text := self._refusal(asked["topic"]):
            found = {**asked, "versions": [], "error": text}
        else:
            found = await describe_schema(self._settings.registry, asked)
        self._answer({"topics": None, "lag": [], "errors": [], "schemas": [found]})

    async def _tell_groups(self, groups: GroupSync) -> None:
        """Tell what groups that are at home here have read: changes, and all anew when asked."""
        homes: list[Home] = []
        told: dict[str, Committed] = {}
        while True:
            asked = 0
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(GROUPS_S):
                    asked = await self._group_questions.get()
            if asked:
                try:
                    await groups.look()
                except LogError as error:
                    log.warning("groups.unknown", error=str(error))
                    continue
            now = dict.fromkeys(told, Committed(has_members=False, offsets={})) | groups.at_home
            changed = {group: one for group, one in now.items() if told.get(group) != one}
            if asked or changed or (groups.homes.is_complete and groups.homes.all() != homes):
                homes, told = groups.homes.all(), now
                said = {
                    "asked": asked,
                    "homes": [home.to_json() for home in homes],
                    "groups": [one.to_record(group) for group, one in changed.items()],
                }
                self._answer({"topics": None, "lag": [], "errors": [], "groups": said})


def _groups(ranges: Sequence[Range]) -> list[list[Range]]:
    """Group ranges into units of about `UNIT_BYTES`."""
    groups: list[list[Range]] = [[]]
    room = UNIT_BYTES
    for one in ranges:
        if groups[-1] and one.size_bytes > room:
            groups.append([])
            room = UNIT_BYTES
        groups[-1].append(one)
        room -= one.size_bytes
    return groups
