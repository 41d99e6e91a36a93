"""Appends one partition's batches, and acknowledges a change only if its stamp lets it win.

A change without a stamp takes the append time, so the log's order is the order of effect. Only
chained patches need a stamp before they are sent. Theirs is the latest that the broker's time can
be, and is acknowledged once that time has passed: so it wins over all that was acknowledged before,
and loses to all that is written afterwards.

The append time shows whether the broker's clock has jumped in between. Then what can be repeated is
sent again without a stamp. If the clock went far back, the owner's amendment lets a change win:
only one that was sent with a stamp to pass then fails.

A timed change keeps its event's time whatever happens, and is acknowledged even if it loses.
"""

import math
from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import Final

from connectors import tracing
from connectors.broker_clock import BrokerClock
from connectors.encryption import Encryption
from connectors.log import Appended, NewRecord
from connectors.producing.differ import Differ
from connectors.producing.unsettled import Waiting
from schemas.changes import AGE_MS_MAX, DRIFT_MS_MAX, StateChange, only_overwrites, overwrites
from schemas.clocks import pack_stamp, stamp_wall_ms
from schemas.errors import (
    ClockTooFarError,
    DwcpError,
    LogError,
    OutcomeUnknownError,
    RecordTooLargeError,
)
from schemas.event_times import event_time_error, is_timed
from schemas.ids import Dot
from schemas.registry import encode_event

WAIT_MS_MAX: Final = DRIFT_MS_MAX  # for the broker's clock to pass what is overwritten
_UNCERTAIN_MS_MAX: Final = DRIFT_MS_MAX // 2  # of a clock that stamps are taken from


def batch_record(producer: str, changes: Sequence[StateChange], traces: Sequence[str]) -> NewRecord:
    """Return the record of some changes."""
    headers = tuple((tracing.HEADER, trace.encode()) for trace in dict.fromkeys(traces) if trace)
    batch = {"producer": producer, "changes": changes}
    return NewRecord(None, encode_event("StateBatch", batch), headers)


def clock_too_far(what: str, ahead_ms: float) -> ClockTooFarError:
    """Return the error about a stamp that lies ahead of the broker's clock."""
    return ClockTooFarError(
        f"{what} is stamped {ahead_ms:,.0f} ms ahead of Kafka's clock, and hides what overwrites "
        "it until then: correct the brokers' clocks and retry later, or write it over HTTP"
    )


class BatchSender:
    """Sends the batches of one partition, one at a time.

    Args:
        producer: Its name.
        clock: Appends to the partition.
        differ: Makes chained patches; None: documents travel whole.
        encryption: Has the keys that must be durable first.
        dot: Returns the place of an offset and an index.
        entities_max: Of how many entities the last stamp is remembered.

    Attributes:
        failed_count: The changes whose append has failed.
    """

    def __init__(
        self,
        producer: str,
        clock: BrokerClock,
        differ: Differ | None,
        encryption: Encryption | None,
        dot: Callable[[int, int], Dot],
        entities_max: int,
    ) -> None:
        self._producer = producer
        self.clock = clock
        self.differ = differ
        self._encryption = encryption
        self._dot = dot
        self._entities_max = entities_max
        self.failed_count = 0
        self._last_stamps: OrderedDict[str, int] = OrderedDict()

    async def send(self, taken: Sequence[Waiting], *, is_repeat: bool = False) -> None:
        """Append changes, and settle the future of each."""
        try:
            if not (taken := await self._without_untimely(taken)):
                return
            changes = await self._stamped(taken) if not is_repeat else [w.change for w in taken]
            jumps = self.clock.jumps
            appended = await self._append(changes, [waiting.trace for waiting in taken])
        except DwcpError as error:
            await self._after_error(taken, error, is_repeat=is_repeat)
            return
        _fail_if_overtaken(taken, appended.time_ms)
        append_stamp = pack_stamp(appended.time_ms)
        stamps = [change["hybrid_timestamp"] or append_stamp for change in changes]
        unsound = _unsound(taken, changes, appended.time_ms, has_jumped=self.clock.jumps > jumps)
        hiding = self._hiding(taken, stamps)
        again = set() if is_repeat else unsound | _curable(taken, hiding, appended.time_ms)
        if self.differ is not None:
            for entity_id in unsound:
                self.differ.forget(entity_id)
        await self._wait_past(changes, [hiding[name] for name in again & hiding.keys()])
        for index, (waiting, stamp) in enumerate(zip(taken, stamps, strict=True)):
            if waiting.change["entity_id"] not in again:
                self._settle(waiting, stamp, hiding, self._dot(appended[0], index))
        if again:
            await self.send([w for w in taken if w.change["entity_id"] in again], is_repeat=True)

    async def _without_untimely(self, taken: Sequence[Waiting]) -> Sequence[Waiting]:
        """Fail the timed changes that are too far from the broker's clock, and return the rest."""
        timed = [waiting.change for waiting in taken if waiting.is_timed]
        bounds = self.clock.now() if timed and self.clock.is_fresh else (math.inf,)
        if not any(event_time_error(change, ms) for change in timed for ms in bounds):
            return taken
        now_ms = await self.clock.mark()
        timely = []
        for waiting in taken:
            error = event_time_error(waiting.change, now_ms) if waiting.is_timed else None
            if error is None:
                timely.append(waiting)
            elif not waiting.done():
                waiting.set_exception(error)
        return timely

    async def _stamped(self, taken: Sequence[Waiting]) -> list[StateChange]:
        """Stamp the changes of entities that only get whole documents: those can be repeated."""
        changes = [waiting.change for waiting in taken]
        if self.differ is None:
            return changes
        chained = {change["entity_id"] for change in changes if change["operation"] == "put"}
        chained -= {change["entity_id"] for change in changes if change["operation"] == "patch"}
        chained -= {change["entity_id"] for change in changes if is_timed(change)}
        if chained and not self.clock.is_fresh:
            await self.clock.mark()
        now = self.clock.now()
        is_certain = now.latest_ms - now.earliest_ms <= _UNCERTAIN_MS_MAX
        first = pack_stamp(math.floor(now.latest_ms)) if is_certain else 0
        for index, (change, waiting) in enumerate(zip(changes, taken, strict=True)):
            if waiting.old_stamp:
                changes[index] = {**change, "hybrid_timestamp": waiting.old_stamp}
            elif first and change["entity_id"] in chained:
                changes[index] = {**change, "hybrid_timestamp": first + index}
        return changes

    async def _append(self, changes: Sequence[StateChange], traces: Sequence[str]) -> Appended:
        entity_ids = (change["entity_id"] for change in changes)
        if self._encryption is not None and any(map(self._encryption.covers, entity_ids)):
            await self._encryption.store()
        if self.differ is None:
            return await self.clock.append(batch_record(self._producer, changes, traces))
        record = batch_record(self._producer, self.differ.convert(changes), traces)
        try:
            appended = await self.clock.append(record)
        except DwcpError:
            self.differ.failed()
            raise
        self.differ.stored()
        return appended

    async def _after_error(
        self, taken: Sequence[Waiting], error: DwcpError, *, is_repeat: bool
    ) -> None:
        if isinstance(error, RecordTooLargeError) and len(taken) > 1:
            # One of them is, or all together: its neighbours must not suffer.
            middle = len(taken) // 2
            await self.send(taken[:middle], is_repeat=is_repeat)
            await self.send(taken[middle:], is_repeat=is_repeat)
            return
        if is_repeat and isinstance(error, LogError):
            error = OutcomeUnknownError(f"Kafka's clock jumped, and sending again failed: {error}")
        self.failed_count += len(taken)
        for waiting in taken:
            if not waiting.done():
                waiting.set_exception(error)

    def _hiding(self, taken: Sequence[Waiting], stamps: Sequence[int]) -> dict[str, int]:
        """Return the stamps that hide changes, by entity."""
        hiding: dict[str, int] = {}
        for waiting, stamp in zip(taken, stamps, strict=True):
            entity_id, after = waiting.change["entity_id"], waiting.after
            if after is None:
                after = self._last_stamps.get(entity_id, 0)
            if stamp < after and overwrites(waiting.change):
                hiding[entity_id] = max(after, hiding.get(entity_id, 0))
        return hiding

    async def _wait_past(self, changes: Sequence[StateChange], hiding: Sequence[int]) -> None:
        """Wait until what is appended next wins over these stamps, unless they are far ahead."""
        stamps = {change["hybrid_timestamp"] or 0 for change in changes}
        limit_ms = self.clock.now().latest_ms + WAIT_MS_MAX
        near_ms = (ms for ms in map(stamp_wall_ms, (*stamps, *hiding)) if ms <= limit_ms)
        await self.clock.wait_past(max(near_ms, default=0))

    def _settle(self, waiting: Waiting, stamp: int, hiding: dict[str, int], dot: Dot) -> None:
        change = waiting.change
        entity_id = change["entity_id"]
        change["hybrid_timestamp"] = stamp
        if overwrites(change) and not (waiting.is_timed and waiting.done()):
            if entity_id in hiding and stamp < (after := waiting.after or 0):
                what = f"the change is stored, but entity {entity_id!r}"
                if not waiting.done():
                    waiting.set_exception(clock_too_far(what, stamp_wall_ms(after - stamp)))
                return
            self._last_stamps[entity_id] = max(stamp, self._last_stamps.pop(entity_id, 0))
            if len(self._last_stamps) > self._entities_max:
                self._last_stamps.popitem(last=False)
        if not waiting.done():
            waiting.set_result(dot)


def _fail_if_overtaken(taken: Sequence[Waiting], time_ms: int) -> None:
    """Fail the timed changes that a jump of the broker's clock has put beyond their limits."""
    for waiting in taken:
        change = waiting.change
        error = event_time_error(change, time_ms, AGE_MS_MAX) if waiting.is_timed else None
        if error and not waiting.done():
            text = f"Kafka's clock jumped, so the change is stored without its order: {error}"
            waiting.set_exception(ClockTooFarError(text))


def _unsound(
    taken: Sequence[Waiting], changes: Sequence[StateChange], time_ms: int, *, has_jumped: bool
) -> set[str]:
    """Return the entities with a stamp that makes a dead letter, or that a jump has outdated."""
    unsound = set()
    for waiting, change in zip(taken, changes, strict=True):
        if (stamp := change["hybrid_timestamp"]) is not None and not waiting.is_timed:
            ahead_ms = stamp_wall_ms(stamp) - time_ms
            is_outdated = has_jumped and ahead_ms < 0 and not waiting.old_stamp
            if is_outdated or not -AGE_MS_MAX <= ahead_ms <= DRIFT_MS_MAX:
                unsound.add(change["entity_id"])
    return unsound


def _curable(taken: Sequence[Waiting], hiding: dict[str, int], time_ms: int) -> set[str]:
    """Return the hidden entities whose changes can be repeated, and win after a short wait."""
    near = {name for name, stamp in hiding.items() if stamp_wall_ms(stamp) - time_ms <= WAIT_MS_MAX}
    if not near:
        return near
    return near - {w.change["entity_id"] for w in taken if not only_overwrites(w.change)}
