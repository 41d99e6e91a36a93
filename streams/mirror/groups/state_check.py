"""Before a Kafka Streams application moves: checks that its internal topics have arrived.

Its offsets say what it has processed, and its changelogs what came of that. With the one and not
the other, it would go on from an older state, and never process the difference again.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from connectors.log import Log, PartitionOffsets, TopicDescription
from schemas.errors import LogError
from streams.links.io.queries import Json
from streams.mirror.groups.home_positions import IsMirrored
from streams.mirror.groups.internal_topics import InternalTopic, is_changelog
from streams.mirror.groups.rounds import check_each
from streams.mirror.inspection.inspector import LogRange, or_raise
from streams.mirror.model.copy_status import PAUSED, STOPPED
from streams.mirror.model.group_rows import StreamsTopic
from streams.mirror.model.origin import Origin
from streams.mirror.protocol import query_kinds
from streams.mirror.translation.translator import Translator, described


class _NotArrivedError(LogError):
    """The application would not find here all that a topic has at its home."""


class _End(NamedTuple):
    """What a partition holds at the home, in its origin's offsets; nothing without a `topic_id`."""

    topic_id: str = ""
    start: int = 0
    end: int = 0
    error: str = ""


@dataclass(slots=True)
class Arrival:
    """What one node knows about an internal topic here.

    Attributes:
        partition_count: At the home; None until it is checked.
        arrived: This node's partitions that are complete.
        error: Why it has not arrived.
        warning: Why it may differ all the same.
    """

    topic: str
    partition_count: int | None = None
    arrived: list[int] = field(default_factory=list)
    error: str = ""
    warning: str = ""

    def to_json(self) -> StreamsTopic:
        """Return its entry in a group's row."""
        return {
            "topic": self.topic,
            "partition_count": self.partition_count,
            "arrived": list(self.arrived),
            "error": self.error,
            "warning": self.warning,
        }


async def answer_internal_ends(log_: Log, translator: Translator, peer: str, query: Json) -> Json:
    """At the home: report where the partitions of an internal topic end now."""
    name = str(query["topic"])
    if refusal := translator.inspector.refusal(name, peer):
        return {"ends": [_End(error=refusal)]}
    topic = described(await log_.inspect_topics([name]), name)
    partitions = [(name, number) for number in range(topic.info.partition_count)]
    bounds, ends = await log_.partition_offsets(partitions), []
    for tp in partitions:
        try:
            ends.append(await _end(translator, topic, tp[1], or_raise(bounds[tp])))
        except LogError as error:
            ends.append(_End(error=str(error)))
    return {"ends": ends}


async def _end(
    translator: Translator, topic: TopicDescription, partition: int, bounds: PartitionOffsets
) -> _End:
    name, region = topic.info.name, translator.inspector.region
    start, stable, end, _ = bounds
    if stable < end:
        raise _NotArrivedError(f"a transaction is open in {region} from offset {stable:,} on")
    origin = Origin(*translator.origin_of(name), partition)
    if origin.region == region:
        return _End(topic.info.topic_id, start, end)
    if not end:
        return _End()
    copy = await translator.copy(origin, topic)
    rest = LogRange(name, partition, end if copy.end is None else copy.end, end)
    is_written = await translator.first_foreign(copy, start, end) is not None
    if is_written or (await translator.inspector.window(region, rest, 1)).records:
        raise _NotArrivedError(
            f"in {region} it is a mirror topic with records of its own, which nothing copies: "
            "see `dwcp mirror promote` and `dwcp mirror reverse`"
        )
    return _End(copy.position.topic_id, copy.position.offset, copy.position.offset)


class StateCheck:
    """The end that a group moves to. Each node answers for its own partitions."""

    def __init__(self, log_: Log, translator: Translator, is_mirrored: IsMirrored) -> None:
        self._log = log_
        self._translator = translator
        self._inspector = translator.inspector
        self._is_mirrored = is_mirrored

    def by_rules(self, topic: InternalTopic) -> Arrival:
        """Return what is known without a request: whether it can arrive at all."""
        origin = Origin(topic.region, topic.topic, 0)
        is_ours = self._translator.workload.owns(*origin)
        return Arrival(topic.name, error=self._obstacle(topic.name, origin) if is_ours else "")

    async def check(self, topics: Iterable[tuple[str, InternalTopic, Arrival]]) -> None:
        """Compare topics with their present ends at their homes, as far as there is time."""
        await check_each(topics, lambda item: self._check(*item))

    async def _check(self, home: str, topic: InternalTopic, arrival: Arrival) -> None:
        if arrival.error:
            return
        try:
            reply = await self._inspector.queries.ask(
                home, query_kinds.INTERNAL_ENDS, {"topic": topic.name}
            )
        except LogError as error:
            arrival.error = f"could not be checked: {error}"
            return
        arrival.partition_count = len(reply["ends"])
        for number, fields in enumerate(reply["ends"]):
            origin = Origin(topic.region, topic.topic, number)
            if not self._translator.workload.owns(*origin):
                continue
            if obstacle := self._obstacle(topic.name, origin):
                arrival.error = obstacle
                return
            try:
                await self._compare(origin, _End(*fields[: len(_End._fields)]), arrival)
            except LogError as error:
                arrival.error = f"has not arrived: partition {number}: {error}"
                return
            arrival.arrived.append(number)

    def _obstacle(self, name: str, origin: Origin) -> str:
        region = self._inspector.region
        if origin.region == region:
            target = origin.topic
        elif self._is_mirrored(origin.region, origin.topic):
            target = self._translator.target_of(origin) or name
        else:
            return f"is not mirrored to {region} by any rule: add it with --same-name"
        if target != name:
            return (
                f"is called {target} in {region}, where the application will not look for it: "
                "mirror it with --same-name"
            )
        return ""

    async def _compare(self, origin: Origin, wanted: _End, arrival: Arrival) -> None:
        if wanted.error:
            raise _NotArrivedError(wanted.error)
        if not wanted.topic_id:
            return
        name, status = arrival.topic, self._translator.status(origin)
        if status is not None and status.state == STOPPED:
            raise _NotArrivedError(f"its mirror is stopped: {status.reason}")
        topic = described(await self._log.inspect_topics([name]), name)
        is_origin = origin.region == self._inspector.region  # the home has only a copy of ours
        copy = None if is_origin else await self._translator.copy(origin, topic, up_to=0)
        if wanted.topic_id != (copy.position.topic_id if copy else topic.info.topic_id):
            raise _NotArrivedError(f"it was recreated in {origin.region}")
        if copy is None:
            return
        # Commit markers and aborted records take offsets too.
        rest = LogRange(origin.topic, origin.partition, copy.position.offset, wanted.end)
        if rest.start < wanted.end and await self._is_missing(origin, rest, wanted.start):
            how = "paused, and " if status is not None and status.state == PAUSED else ""
            raise _NotArrivedError(f"its mirror is {how}{wanted.end - rest.start:,} offsets behind")
        if is_changelog(name):
            if await self._translator.left_out(copy, wanted.start, is_final=True):
                raise _NotArrivedError("its mirror began after the first record (--at)")
            arrival.warning = arrival.warning or next(map(str, copy.position.warnings), "")

    async def _is_missing(self, origin: Origin, rest: LogRange, start: int) -> bool:
        is_deleted = rest.start < start and is_changelog(origin.topic)
        return is_deleted or bool((await self._inspector.window(origin.region, rest, 1)).records)
