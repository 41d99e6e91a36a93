"""The way in for services: an async producer of state changes.

Changes are batched per partition: one append is under way per partition at a time, and what comes
meanwhile travels in the next. The order of calls is the order that last-writer-wins sees. Stamps
come from the broker's clock, never from this host's: `connectors.producing.batch_sender`. Only a
change with an `event_time` is ordered by that instead: `schemas.event_times`.

Example:
    async with StateProducer(log, name="scheduler") as states:
        stored = await states.put("vm-17", {"power": "on"}, entity_type="vm")
        dot = await stored  # the change is durable; dot says where
"""

import asyncio
import functools
import os
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from types import TracebackType
from typing import Any, Final, Self

import structlog

from connectors.broker_clock import STATE_TOPIC as STATE_TOPIC  # noqa: PLC0414 - exported
from connectors.broker_clock import BrokerClock
from connectors.ciphertext.clear_text import GIVE_KEYS, refuse_clear_text
from connectors.encrypted_key_spaces import EncryptedKeySpaces
from connectors.encryption import Encryption
from connectors.log import Log, NewRecord
from connectors.producing.batch_accumulator import BatchAccumulator
from connectors.producing.batch_sender import (
    WAIT_MS_MAX,
    BatchSender,
    batch_record,
    clock_too_far,
)
from connectors.producing.differ import Differ, Known
from connectors.producing.resend_requests import answer_wanted
from connectors.producing.unsettled import UnsettledChanges
from connectors.regions import check_owner, region_of, state_partition_count
from connectors.timing import wait_for_event
from connectors.tracing import traceparent
from schemas.changes import (
    LATE,
    FieldDelta,
    Operation,
    StateChange,
    check_entity_id,
    check_integers,
    check_text,
    dump_document,
    overwrites,
    seen_positions,
)
from schemas.clocks import STAMP_MAX, stamp_wall_ms
from schemas.errors import ClockTooFarError, ConfigError, DwcpError, OutcomeUnknownError
from schemas.event_times import EVENT_TIME, TIMED, event_time_error, is_timed, with_event_time
from schemas.field_writes import field_deltas, needs_seen
from schemas.ids import Dot
from schemas.lifetimes import TTL, lifetime_deltas
from schemas.partitioning import partition_of
from schemas.tokens import read_token
from schemas.written_changes import Content

_logger = structlog.get_logger(__name__)

_LAST_STAMPS_MAX: Final = 50_000  # entities whose own last write a change is checked against
_STOP_S: Final = 60.0  # as an append's deadline; each queued batch would wait that long in turn
_OBSERVED: Final = "what was observed"


@dataclass(frozen=True, slots=True)
class ProducerSettings:
    """Limits of a producer.

    Attributes:
        linger_ms: How long a change waits for company when nothing is under way.
        batch_changes_max: Changes in one record.
        batch_bytes_max: Documents and values in one record; a larger change travels alone.
        pending_changes_max: Changes not yet durable; at the limit callers wait.
        diff_bytes: Documents to remember, so that only what changed is written; 0: all is whole.
    """

    linger_ms: int = 10
    batch_changes_max: int = 200
    batch_bytes_max: int = 262_144
    pending_changes_max: int = 10_000
    diff_bytes: int = 0


class StateProducer:
    """Produces `StateBatch` records into the region's Kafka.

    Args:
        log: The region's log.
        name: Names the producer in change ids.
        region: Where we believe to produce; empty: wherever that is.
        settings: Limits.
        encryption: Encrypts the entities of some key-spaces; None: nothing is encrypted.
            Clear text for another key-space that the region encrypts is refused.
        clock_of: Returns the clock of a partition, where others append to it often, too.
        encrypted: For a node. Returns the encrypted key-spaces, which others read from Kafka.

    Attributes:
        last_change: The newest change handed over, with its id; once durable, with its stamp.
    """

    def __init__(  # noqa: PLR0913 - the last two are for nodes
        self,
        log: Log,
        *,
        name: str,
        region: str = "",
        settings: ProducerSettings | None = None,
        encryption: Encryption | None = None,
        clock_of: Callable[[int], BrokerClock] | None = None,
        encrypted: Callable[[], Collection[str]] | None = None,
    ) -> None:
        self._log = log
        self._region = region
        self._name = name
        self._settings = settings or ProducerSettings()
        self._encryption = encryption
        self._recorded = EncryptedKeySpaces(log)
        self._is_following = encrypted is None
        self._encrypted = encrypted or (lambda: self._recorded.names)
        self._clock_of = clock_of or functools.partial(BrokerClock, log)
        self._observed = 0  # the stamp that the broker's clock has to pass before a write
        self._in_order = asyncio.Lock()  # calls that wait for that
        self._sequence = 0
        self.last_change: StateChange | None = None
        self._pending: list[BatchAccumulator] = []
        self._senders: list[BatchSender] = []
        self._unsettled = UnsettledChanges(self._settings.pending_changes_max)
        self._queued_count = 0  # also those whose futures a caller has cancelled
        self._is_closing = False
        self._flushers: list[asyncio.Future[None]] = []
        self._followers: list[asyncio.Future[None]] = []

    async def __aenter__(self) -> Self:
        await self._learn()
        self._flushers = [
            asyncio.ensure_future(self._run_flusher(partition))
            for partition in range(len(self._pending))
        ]
        if self._settings.diff_bytes:
            answering = answer_wanted(self._log, self._name, self._known_of, self._send_again)
            self._followers.append(asyncio.ensure_future(answering))
        if self._is_following:
            self._followers.append(asyncio.ensure_future(self._recorded.follow()))
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Wait until each queued change is durable or has failed.

        A cancelled block waits for one append's deadline at most. A further cancellation ends that.
        """
        self._close()
        earlier_failed_count = self._failed_count()
        try:
            if isinstance(error, asyncio.CancelledError):
                await asyncio.wait(self._flushers, timeout=_STOP_S)
            else:
                await asyncio.gather(*self._flushers)
        finally:
            if count := self._queued_count + self._failed_count() - earlier_failed_count:
                _logger.warning("producer.gave_up", producer=self._name, changes=count)
            await self._give_up()

    def _failed_count(self) -> int:
        return sum(sender.failed_count for sender in self._senders)

    async def _give_up(self) -> None:
        """End all tasks, and fail the changes that are left."""
        tasks = [*self._flushers, *self._followers]
        for task in tasks:
            task.cancel()
        text = "the producer was cancelled before Kafka had acknowledged the change"
        self._unsettled.fail(OutcomeUnknownError(text))
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _learn(self) -> None:
        """Learn from Kafka where we are, what is encrypted, and how many partitions there are.

        Raises:
            ConfigError: This is the Kafka of another region, or of none yet.
            LogError: Kafka did not say.
        """
        owner = await region_of(self._log)
        if not owner and not self._region:
            remedy = "start a node on this cluster first, or name its region"
            raise ConfigError("region", "", remedy)
        self._region = self._region or owner
        if owner:
            check_owner(self._region, owner)
        if self._is_following:
            await self._recorded.read()
        limits, count = self._settings, await state_partition_count(self._log)
        self._pending = [
            BatchAccumulator(limits.batch_changes_max, limits.batch_bytes_max) for _ in range(count)
        ]
        if limits.diff_bytes:
            # Patches build on what the same producer wrote: no other process may have its name.
            self._name = f"{self._name}#{os.urandom(4).hex()}"
        self._senders = [
            BatchSender(
                self._name,
                self._clock_of(partition),
                Differ(limits.diff_bytes // count) if limits.diff_bytes else None,
                self._encryption,
                functools.partial(Dot, self._region, partition),
                _LAST_STAMPS_MAX // count,
            )
            for partition in range(count)
        ]

    def _close(self) -> None:
        """Take nothing new, and send what is there at once."""
        self._is_closing = True
        for pending in self._pending:
            pending.close()

    async def flush(self) -> None:
        """Wait until all changes so far are durable or have failed."""
        await self._unsettled.wait()

    def end_chains(self) -> None:
        """Send every entity's next document whole, because an erasure may have dropped its last."""
        for sender in self._senders:
            if sender.differ is not None:
                sender.differ.end_chains()

    def observe(self, stamp: int) -> None:
        """Learn the hybrid timestamp of what was read: whoever overwrites it from now on wins.

        Raises:
            ClockTooFarError: It is so far ahead of the broker's clock that no write would win now.
                If that clock is not known yet, the next write raises it instead.
        """
        known_ms = [one.clock.now().latest_ms for one in self._senders if one.clock.is_fresh]
        if known_ms and (ahead_ms := stamp_wall_ms(stamp) - max(known_ms)) > WAIT_MS_MAX:
            raise clock_too_far(_OBSERVED, ahead_ms)
        self._observed = max(stamp, self._observed)

    async def put(
        self,
        entity_id: str,
        document: Mapping[str, Any],
        *,
        entity_type: str = "",
        ttl_s: float | None = None,
        event_time: datetime | str | None = None,
    ) -> asyncio.Future[Dot]:
        """Write a whole document; waits only when too much is pending.

        `ttl_s` gives the entity a lifetime.
        With `event_time`, the later event wins, in whatever order the changes are sent.

        Returns:
            A future of the change's place, done when it is durable, or its `LogError`. It has
            `InvalidChangeError` if `event_time` is too far from the broker's clock.

        Raises:
            InvalidChangeError: The change cannot be.
        """
        text = dump_document(document)
        change = self._draft("put", entity_id, entity_type, document=text)
        if ttl_s is not None or event_time is not None:
            lifetime = {} if ttl_s is None else {TTL: ttl_s}
            change = _with_times(change, {**lifetime, EVENT_TIME: event_time})
        return await self.send(change)

    async def patch(
        self,
        entity_id: str,
        fields: Mapping[str, Any],
        *,
        remove: tuple[str, ...] = (),
        entity_type: str = "",
        event_time: datetime | str | None = None,
    ) -> asyncio.Future[Dot]:
        """Set single fields by JSON Pointer, and remove others; see `put`."""
        written = {"patch": fields, "remove": remove, EVENT_TIME: event_time}
        return await self.write_fields(entity_id, written, entity_type=entity_type)

    async def add(self, entity_id: str, amounts: Mapping[str, float]) -> asyncio.Future[Dot]:
        """Add numbers to counters, by JSON Pointer; see `put`."""
        return await self.write_fields(entity_id, {"add": amounts})

    async def insert(
        self, entity_id: str, members: Mapping[str, Sequence[Any]]
    ) -> asyncio.Future[Dot]:
        """Insert members into sets, by JSON Pointer; see `put`."""
        return await self.write_fields(entity_id, {"insert": members})

    async def discard(
        self, entity_id: str, members: Mapping[str, Sequence[Any]], *, token: str
    ) -> asyncio.Future[Dot]:
        """Take members out of sets that a read has shown; `token` is that of its answer."""
        return await self.write_fields(entity_id, {"discard": members}, token=token)

    async def concurrent(
        self, entity_id: str, fields: Mapping[str, Any], *, token: str
    ) -> asyncio.Future[Dot]:
        """Replace the values that a read has shown; what others write meanwhile stays, too."""
        return await self.write_fields(entity_id, {"concurrent": fields}, token=token)

    async def write_fields(
        self, entity_id: str, written: Mapping[str, Any], *, entity_type: str = "", token: str = ""
    ) -> asyncio.Future[Dot]:
        """Write several fields of an entity in one change; see `put`.

        Args:
            entity_id: The entity.
            written: By operation, as `POST /state` takes it: {"add": {"/n": 1}, "remove": ["/x"]}.
                It may have `ttl_s` and `event_time`, too.
            entity_type: Its type; empty keeps it.
            token: What was read before: `discard` and `concurrent` change only what it covers, and
                what was written in this region.
        """
        patch = self._draft_patch(entity_id, entity_type, field_deltas(written), token)
        return await self.send(_with_times(patch, written))

    async def delete(
        self, entity_id: str, *, entity_type: str = "", event_time: datetime | str | None = None
    ) -> asyncio.Future[Dot]:
        """Delete an entity; see `put`."""
        change = self._draft("delete", entity_id, entity_type)
        return await self.send(with_event_time(change, {EVENT_TIME: event_time}))

    def draft(self, written: Mapping[str, Any], content: Content | None = None) -> StateChange:
        """Return a change as `POST /state` takes it in the form for `send`; nothing is written.

        `content` spares encoding the change again.

        Raises:
            InvalidChangeError: The change cannot be.
        """
        entity_id, entity_type = written["entity"], written.get("type", "")
        text, deltas = content or Content.of(written)
        if "document" not in written:
            patch = self._draft_patch(entity_id, entity_type, [*deltas], written.get("token", ""))
            return _with_times(patch, written)
        if text is None:
            return with_event_time(self._draft("delete", entity_id, entity_type), written)
        return _with_times(self._draft("put", entity_id, entity_type, document=text), written)

    async def check_size(self, change: StateChange, writer: str = "") -> None:
        """Raise `RecordTooLargeError` if the topic would not take a drafted change."""
        largest: Any = {
            **change,
            "change_id": self._change_id(change, STAMP_MAX, writer),
            **dict.fromkeys(("hybrid_timestamp", "base_version"), STAMP_MAX),
        }
        record = batch_record(self._name, [largest], [traceparent.get()])
        await self._log.check_size(STATE_TOPIC, record)

    async def record_of(self, changes: Sequence[StateChange]) -> NewRecord:
        """Return the record of one partition's drafted changes, for a caller who appends it.

        Raises:
            LogError: The keys that have encrypted them are not durable.
        """
        if self._encryption is not None:
            await self._encryption.store()
        return self.fenced_record(changes, traceparent.get())

    def fenced_record(
        self, changes: Sequence[StateChange], trace: str, writer: str = ""
    ) -> NewRecord:
        """As `record_of`, for a caller who has stored the keys with `Encryption.store`."""
        name = f"{self._name}+fenced"  # a put under our own name would end a chain of patches
        for change in changes:
            self._sequence += 1
            change["change_id"] = self._change_id(change, self._sequence, writer)
        return batch_record(name, changes, [trace])

    def is_timely(self, change: StateChange) -> bool:
        """Tell whether a drafted change passes `check_event_time` without asking Kafka."""
        if not is_timed(change):
            return True
        clock = self._senders[self._partition_of(change["entity_id"])].clock
        return clock.is_fresh and not any(event_time_error(change, ms) for ms in clock.now())

    async def check_event_time(self, change: StateChange) -> None:
        """Check a drafted change's `event_time`, if any, against the broker's clock.

        Raises:
            InvalidChangeError: It is too far from that.
            LogError: Kafka did not tell its time.
        """
        if self.is_timely(change):
            return
        clock = self._senders[self._partition_of(change["entity_id"])].clock
        if error := event_time_error(change, await clock.mark()):
            raise error

    def is_past(self, change: StateChange, stamp: int) -> bool:
        """Tell whether a drafted change would win over a stamp without `wait_past`."""
        clock = self._senders[self._partition_of(change["entity_id"])].clock
        return not stamp or stamp_wall_ms(stamp) < clock.now().earliest_ms - 1

    async def wait_past(self, change: StateChange, stamp: int, what: str = "") -> None:
        """Wait until a drafted change would win over a stamp, if that takes only a moment.

        Raises:
            ClockTooFarError: It takes longer, and the stamp, which is of `what`, would hide it.
            LogError: Kafka did not tell its time.
        """
        clock = self._senders[self._partition_of(change["entity_id"])].clock
        time_ms = stamp_wall_ms(stamp)
        if self.is_past(change, stamp):
            return
        if not clock.is_fresh or time_ms - clock.now().earliest_ms > WAIT_MS_MAX:
            await clock.mark()
        if (ahead_ms := time_ms - clock.now().earliest_ms) <= WAIT_MS_MAX:
            await clock.wait_past(time_ms)
        elif overwrites(change):
            raise clock_too_far(what or f"entity {change['entity_id']!r}", ahead_ms)

    async def send(
        self, change: StateChange, *, after: int | None = None, writer: str = ""
    ) -> asyncio.Future[Dot]:
        """Write a drafted change; see `put`.

        Args:
            change: It is not to be sent twice.
            after: The stamp that it has to win over, or else fail; 0 for none. By default it
                follows this producer's last change of the entity, and does not fail.
            writer: On whose behalf it is sent. Its id then begins with `WRITER@`.
        """
        if self._observed and not is_timed(change):
            self._check_open()
            async with self._in_order:
                await self._pass_observed(change)
        return await self._queue(change, after, 0, writer)

    async def _pass_observed(self, change: StateChange) -> None:
        try:
            await self.wait_past(change, self._observed, _OBSERVED)
        except ClockTooFarError:
            self._observed = 0  # else it would stop the writes of all entities until then
            raise

    def _draft_patch(
        self, entity_id: str, entity_type: str, deltas: list[FieldDelta], token: str
    ) -> StateChange:
        vector: Mapping[str, int] = {}
        if needs_seen(deltas):
            self._check_open()
            vector = read_token(token).get(self._partition_of(entity_id), {})
        seen = seen_positions(vector)
        return self._draft("patch", entity_id, entity_type, deltas=deltas, seen=seen)

    def _draft(
        self, operation: Operation, entity_id: str, entity_type: str, **content: Any
    ) -> StateChange:
        """Make a change; `content` is what it has beside the usual, by its fields' names."""
        check_entity_id(entity_id)
        check_text("type", entity_type)
        if self._encryption is not None:
            content = self._encryption.encrypt_content(entity_id, content)
        change: Any = {
            "change_id": "",
            "entity_id": entity_id,
            "entity_type": entity_type,
            "operation": operation,
            "document": None,
            "deltas": (),  # with a list, the garbage collector would track the change
            "hybrid_timestamp": None,
            "origin_region": self._region,
            **content,
        }
        check_integers(change["document"], change["deltas"])
        drafted: StateChange = change
        encrypted = self._encrypted()
        if encrypted and (self._encryption is None or not self._encryption.covers(entity_id)):
            refuse_clear_text(drafted, encrypted, GIVE_KEYS)
        return drafted

    def _change_id(self, change: StateChange, sequence: int, writer: str) -> str:
        return f"{self._name_for(writer)}/{sequence}{TIMED if is_timed(change) else ''}"

    def _name_for(self, writer: str) -> str:
        return f"{writer}@{self._name}" if writer else self._name

    def _partition_of(self, entity_id: str) -> int:
        return partition_of(entity_id, len(self._pending))

    def _differ_of(self, entity_id: str) -> Differ:
        differ = self._senders[self._partition_of(entity_id)].differ
        assert differ is not None, "only chained patches are asked about"
        return differ

    def _known_of(self, entity_id: str) -> Known | None:
        return self._differ_of(entity_id).known(entity_id)

    async def _send_again(self, entity_id: str, entity_type: str, known: Known) -> None:
        """Send a whole document with its own stamp: it wins over what it would have won over."""
        self._differ_of(entity_id).forget(entity_id)
        change = self._draft("put", entity_id, entity_type, document=known.text)
        await self._queue(change, 0, known.stamp)

    def _check_open(self) -> None:
        if not self._flushers or self._is_closing:
            raise DwcpError("the producer is not open: use it as an async context manager")

    async def _queue(
        self, change: StateChange, after: int | None, old_stamp: int = 0, writer: str = ""
    ) -> asyncio.Future[Dot]:
        self._check_open()
        await self._unsettled.room.acquire()
        if self._is_closing:  # since we began to wait
            self._unsettled.room.release()
            self._check_open()
        self._sequence += 1
        has_event_time = is_timed(change)
        suffix = TIMED if has_event_time else LATE if old_stamp else ""
        change["change_id"] = f"{self._name_for(writer)}/{self._sequence}{suffix}"
        self.last_change = change
        self._queued_count += 1
        waiting = self._unsettled.add(change, after, old_stamp, is_timed=has_event_time)
        self._pending[partition_of(change["entity_id"], len(self._pending))].add(waiting)
        return waiting

    async def _run_flusher(self, partition: int) -> None:
        try:
            await self._flush_partition(partition)
        except Exception as error:  # a bug of ours: nobody may wait for ever because of it
            self._close()
            self._unsettled.fail(error)
            raise

    async def _flush_partition(self, partition: int) -> None:
        pending = self._pending[partition]
        while True:
            await pending.arrived.wait()
            if not pending:
                if self._is_closing:
                    return
                pending.arrived.clear()
                continue
            if linger_ms := self._settings.linger_ms:
                await wait_for_event(pending.is_full, linger_ms / 1_000)
            batch = pending.take()
            await self._senders[partition].send(batch)
            self._queued_count -= len(batch)
            for waiting in batch:
                del waiting.change


def _with_times(change: StateChange, written: Mapping[str, Any]) -> StateChange:
    """Add `event_time` and `ttl_s` after the encryption: nodes without keys have to read them."""
    change = with_event_time(change, written)
    change["deltas"] = [*change["deltas"], *lifetime_deltas(written)]
    return change
