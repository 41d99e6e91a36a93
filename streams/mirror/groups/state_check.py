"""Before a Kafka Streams application moves: checks that its internal topics have arrived.

Its offsets say what it has processed, and its changelogs what came of that. With the one and not
the other, it would go on from an older state, and never process the difference again.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterable
from dataclasses import asdict, dataclass, field
from typing import Any, Final, NamedTuple

from connectors.log import Log, PartitionOffsets, TopicDescription
from schemas.errors import LogError
from streams.mirror.groups.internal_topics import InternalTopic, is_changelog
from streams.mirror.groups.rounds import BUDGET_S, CONCURRENCY, for_each
from streams.mirror.inspection.inspector import LogRange
from streams.mirror.model.copy_status import PAUSED, STOPPED
from streams.mirror.model.origin import Origin
from streams.mirror.protocol.queries import Json
from streams.mirror.translation.translator import Translator, described

_KIND: Final = "internal_ends"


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

    def to_json(self) -> dict[str, Any]:
        """Return its entry in `GET /mirror/groups`."""
        return asdict(self)


class InternalEnds:
    """The home's end: reports where internal topics end now."""

    def __init__(self, log_: Log, translator: Translator) -> None:
        self._log = log_
        self._translator = translator
        self._inspector = translator.inspector
        self._inspector.queries.handlers[_KIND] = self._answer

    async def _answer(self, peer: str, query: Json) -> Json:
        name = str(query["topic"])
        if refusal := self._inspector.refusal(name, peer):
            return {"ends": [_End(error=refusal)]}
        topic = described(await self._log.inspect_topics([name]), name)
        partitions = [(name, number) for number in range(topic.info.partition_count)]
        bounds, ends = await self._log.partition_offsets(partitions), []
        for tp in partitions:
            try:
                ends.append(await self._end(topic, tp[1], bounds[tp]))
            except LogError as error:
                ends.append(_End(error=str(error)))
        return {"ends": ends}

    async def _end(
        self, topic: TopicDescription, partition: int, bounds: PartitionOffsets | LogError
    ) -> _End:
        if isinstance(bounds, LogError):
            raise bounds
        name, region = topic.info.name, self._inspector.region
        start, stable, end, _ = bounds
        if stable < end:
            raise _NotArrivedError(f"a transaction is open in {region} from offset {stable:,} on")
        origin = Origin(*self._translator.origin_of(name), partition)
        if origin.region == region:
            return _End(topic.info.topic_id, start, end)
        if not end:
            return _End()
        copy = await self._translator.copy(origin, topic)
        rest = LogRange(name, partition, end if copy.end is None else copy.end, end)
        is_written = await self._translator.first_foreign(copy, start, end) is not None
        if is_written or (await self._inspector.window(region, rest, 1)).records:
            raise _NotArrivedError(
                f"in {region} it is a mirror topic with records of its own, which nothing copies: "
                "see `dwcp mirror promote` and `dwcp mirror reverse`"
            )
        return _End(copy.position.topic_id, copy.position.offset, copy.position.offset)


class StateCheck:
    """The end that a group moves to. Each node answers for its own partitions."""

    def __init__(
        self, log_: Log, translator: Translator, is_mirrored: Callable[[str, str], bool]
    ) -> None:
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
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(BUDGET_S):
                await for_each(topics, lambda item: self._check(*item), CONCURRENCY)

    async def _check(self, home: str, topic: InternalTopic, arrival: Arrival) -> None:
        if arrival.error:
            return
        try:
            reply = await self._inspector.queries.ask(home, _KIND, {"topic": topic.name})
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
        if origin.region == self._inspector.region:  # the home has only a copy of ours
            if wanted.topic_id != topic.info.topic_id:
                raise _NotArrivedError(f"it was recreated in {origin.region}")
            return
        copy = await self._translator.copy(origin, topic, up_to=0)
        if wanted.topic_id != copy.position.topic_id:
            raise _NotArrivedError(f"it was recreated in {origin.region}")
        # Commit markers and aborted records take offsets too.
        rest = LogRange(origin.topic, origin.partition, copy.position.offset, wanted.end)
        if rest.start < wanted.end and await self._is_missing(origin, rest, wanted.start):
            how = "paused, and " if status is not None and status.state == PAUSED else ""
            raise _NotArrivedError(f"its mirror is {how}{wanted.end - rest.start:,} offsets behind")
        if is_changelog(name):
            if await self._translator.left_out(copy, wanted.start, is_final=True):
                raise _NotArrivedError("its mirror began after the first record (--at)")
            arrival.warning = arrival.warning or next(iter(copy.position.warnings), "")

    async def _is_missing(self, origin: Origin, rest: LogRange, start: int) -> bool:
        is_deleted = rest.start < start and is_changelog(origin.topic)
        return is_deleted or bool((await self._inspector.window(origin.region, rest, 1)).records)
