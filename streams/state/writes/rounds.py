"""Takes all writes that wait through their steps together, and stores them by partition.

A request to Kafka costs more than several writes do, and so does a task. A round therefore has one
task for each distinct wait and for each partition, however many writes it holds.

Sharing is only an economy: the turns keep writes apart, within a round and between rounds. So a
round leaves behind whatever is slow. A write whose wait ends later goes on in a later round, and
each partition answers its own writes.
"""

import asyncio
from collections import defaultdict, deque
from collections.abc import Awaitable, Callable, Collection, Hashable, Iterable
from dataclasses import dataclass
from functools import partial
from typing import Final

from connectors.timing import wait_for_event
from schemas.errors import OutcomeUnknownError
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.writes.appending import Part
from streams.state.writes.gathering import Gathering
from streams.state.writes.item import Steps, Wait, Write
from streams.state.writes.slowness import Slowness

# A round takes no further request once it has that much.
CHANGES_MAX: Final = 256
BYTES_MAX: Final = 256 << 10
# A round stays with its waits, and then with its appends, for twice as long as a write usually
# takes, within these bounds. It does not stay with a source that is slow, or has a stalled call.
PATIENCE_S_MIN: Final = 0.02
STALLED_S: Final = 0.25
_WEIGHT: Final = 1 / 16  # of one write in that usual time

_Call = asyncio.Future[object]


@dataclass(slots=True)
class _Item:
    write: Write
    steps: Steps[list[Part]]
    wait_count: int = 0
    error: BaseException | None = None  # of one of its last waits
    taken_s: float = 0.0


class Rounds:
    """The rounds of the writes that reach Kafka in one way.

    Args:
        store: Appends, confirms and answers the parts that a round has for one partition.
    """

    def __init__(self, store: Callable[[list[Part]], Awaitable[None]]) -> None:
        self._store = store
        self._new: deque[_Item] = deque()
        self._resumed: deque[_Item] = deque()  # their waits have ended
        self._was_full = False  # then waiting would not make the next round any cheaper
        self._usual_s = 0.0
        self._slowness = Slowness(PATIENCE_S_MIN)
        self._slow_partitions: set[int] = set()
        self._gathering = Gathering()
        self._gathered = asyncio.Event()
        self._running: asyncio.Task[None] | None = None
        # By source: when each call that is under way began, the oldest first.
        self._calls: defaultdict[Hashable, dict[_Call, float]] = defaultdict(dict)

    def add(self, write: Write, steps: Steps[list[Part]]) -> None:
        """Let the next round take a write; its steps return what to store."""
        item = _Item(write, steps)
        write.on_end.append(partial(self._note_answer, item))
        self._new.append(item)
        self._gathering.note_request(_now_s())
        self._wake()

    @property
    def _patience_s(self) -> float:
        return min(max(PATIENCE_S_MIN, 2 * self._usual_s), STALLED_S)

    def _wake(self) -> None:
        if self._running is None or self._running.done():
            self._running = asyncio.create_task(self._run())
        elif not self._gathering_s():
            self._gathered.set()

    async def _run(self) -> None:
        while self._new or self._resumed:
            await self._gather()
            self._slow_partitions = self._slowness.slow_partitions(_now_s())
            parts = await self._prepare()
            appends = self._begin_storing(parts)
            if appends and not self._was_full:
                await asyncio.wait(appends, timeout=self._patience_s)
            else:
                await asyncio.sleep(0)  # the node's other work goes on between rounds

    async def _gather(self) -> None:
        if wait_s := self._gathering_s():
            self._gathered.clear()
            await wait_for_event(self._gathered, wait_s)

    def _gathering_s(self) -> float:
        if self._resumed or self._was_full:  # others may wait for the turn of a resumed write
            return 0.0
        return self._gathering.wait_s(_now_s())

    async def _prepare(self) -> list[Part]:
        """Return the parts of the writes that get through their steps in time."""
        parts: list[Part] = []
        calls = self._advance([self._resumed, self._new], parts)
        deadline_s = _now_s() + self._patience_s
        while calls and (left_s := deadline_s - _now_s()) > 0:
            await asyncio.wait(calls, timeout=left_s)
            calls = self._advance([self._resumed], parts)
        return parts

    def _advance(self, queues: Iterable[deque[_Item]], parts: list[Part]) -> list[_Call]:
        """Take writes to their next waits, or to `parts`; return the calls to stay with."""
        waiting: defaultdict[Wait, list[_Item]] = defaultdict(list)
        room = _Room(parts)
        now_s = _now_s()
        for queue in queues:
            while queue and not room.is_full:
                item = queue.popleft()
                item.taken_s = now_s
                room.take(item.write)
                for wait in _next_waits(item, parts):
                    item.wait_count += 1
                    waiting[wait].append(item)
        self._was_full = room.is_full
        calls = []
        for wait, items in waiting.items():
            call = self._begin(wait.source, wait.call(*wait.arguments))
            call.add_done_callback(partial(self._resume, items))
            if self._is_prompt(wait.source):
                calls.append(call)
        return calls

    def _resume(self, items: list[_Item], call: _Call) -> None:
        if call.cancelled():
            _end_if_failed([item.write for item in items], call)
            return
        error = call.exception()
        for item in items:
            item.error = item.error or error
            item.wait_count -= 1
            if not item.wait_count:
                self._resumed.append(item)
        self._wake()

    def _begin_storing(self, parts: list[Part]) -> list[_Call]:
        """Return the calls to stay with."""
        # By the owner too: what a former one has decided must not get its successor's writer.
        groups: defaultdict[tuple[int, OwnedPartition | None], list[Part]] = defaultdict(list)
        for part in parts:
            groups[part.number, part.partition].append(part)
        calls = []
        for (number, _), group in groups.items():
            call = self._begin(number, self._store_timed(number, group))
            call.add_done_callback(partial(_end_if_failed, [part.write for part in group]))
            if self._is_prompt(number):
                calls.append(call)
        return calls

    async def _store_timed(self, number: int, parts: list[Part]) -> None:
        began_s = _now_s()
        await self._store(parts)
        now_s = _now_s()
        self._slowness.note_stored(number, now_s, min(now_s - began_s, STALLED_S))

    def _begin(self, source: Hashable, work: Awaitable[object]) -> _Call:
        call = asyncio.ensure_future(work)
        self._calls[source][call] = _now_s()
        call.add_done_callback(self._calls[source].pop)
        return call

    def _is_prompt(self, source: Hashable) -> bool:
        if source is None or source in self._slow_partitions:
            return False
        oldest_s = next(iter(self._calls[source].values()))
        return _now_s() - oldest_s < STALLED_S

    def _note_answer(self, item: _Item) -> None:
        slow = self._slow_partitions
        if slow and any(change.partition in slow for change in item.write.request.changes):
            return  # its time says nothing about the rounds
        now_s = _now_s()
        took_s = min(now_s - item.taken_s, STALLED_S)
        self._usual_s += _WEIGHT * (took_s - self._usual_s)
        self._gathering.note_answer(now_s, took_s)


class _Room:
    """What a round may still take, beside the parts that it has."""

    def __init__(self, parts: Iterable[Part]) -> None:
        self._change_count = CHANGES_MAX
        self._size_bytes = BYTES_MAX
        for write in {part.write for part in parts}:
            self.take(write)

    @property
    def is_full(self) -> bool:
        return self._change_count <= 0 or self._size_bytes <= 0

    def take(self, write: Write) -> None:
        for change in write.request.changes:
            self._change_count -= 1
            self._size_bytes -= change.size_bytes


def _next_waits(item: _Item, parts: list[Part]) -> Collection[Wait]:
    """Run a write's steps until it has to wait, is refused, or has added its parts."""
    error, item.error = item.error, None
    try:
        waits = next(item.steps) if error is None else item.steps.throw(error)
        while not waits:
            waits = next(item.steps)
    except StopIteration as prepared:
        parts += prepared.value
        item.write.expect_parts(len(prepared.value))
    except Exception as refusal:  # noqa: BLE001 - its own caller raises it, and no other
        item.write.end(refusal)
    else:
        return waits
    return ()


def _end_if_failed(writes: list[Write], call: _Call) -> None:
    error = OutcomeUnknownError("the node is stopping") if call.cancelled() else call.exception()
    if error is not None:
        for write in writes:
            write.end(error)


def _now_s() -> float:
    return asyncio.get_running_loop().time()
