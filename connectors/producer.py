"""The way in for services: an async producer of state changes.

Changes are batched per partition: one append is under way per partition at a time, and what comes
meanwhile travels in the next. Each change gets a hybrid timestamp when it is handed over, so the
order of calls is the order that last-writer-wins sees.

Example:
    async with StateProducer(log, name="scheduler") as states:
        stored = await states.put("vm-17", {"power": "on"}, entity_type="vm")
        dot = await stored  # the change is durable; dot says where
"""

import asyncio
import contextlib
import os
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from types import TracebackType
from typing import Any, Final, Self

from connectors import tracing
from connectors.batch_accumulator import BatchAccumulator, Waiting
from connectors.differ import Differ, Known
from connectors.encryption import Encryption
from connectors.log import Log, NewRecord
from connectors.regions import check_owner, region_of
from connectors.resend_requests import answer_wanted
from schemas.changes import (
    DRIFT_MS_MAX,
    Operation,
    StateChange,
    check_entity_id,
    check_text,
    dump_document,
)
from schemas.clocks import HybridClock, stamp_wall_ms
from schemas.errors import ClockTooFarError, ConfigError, DwcpError, RecordTooLargeError
from schemas.field_writes import field_deltas, needs_seen
from schemas.ids import Dot
from schemas.partitioning import partition_of
from schemas.registry import encode_event
from schemas.tokens import read_token

STATE_TOPIC: Final = "dwcp.state"
OBSERVED_MS_MAX: Final = DRIFT_MS_MAX - 100  # our clock may itself be a little ahead of Kafka's


def wall_clock_ms() -> int:
    """Return the wall clock, Unix milliseconds."""
    return time.time_ns() // 1_000_000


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
        wall_ms: Wall clock, Unix milliseconds.
        partition_count: Deprecated and ignored: the count is read from Kafka.

    Attributes:
        last_change: The newest change handed over, with its hybrid timestamp and id.
    """

    def __init__(  # noqa: PLR0913 - one is deprecated
        self,
        log: Log,
        *,
        name: str,
        region: str = "",
        settings: ProducerSettings | None = None,
        encryption: Encryption | None = None,
        wall_ms: Callable[[], int] = wall_clock_ms,
        partition_count: int | None = None,
    ) -> None:
        del partition_count
        self._log = log
        self._region = region
        self._name = name
        self._settings = settings or ProducerSettings()
        self._encryption = encryption
        self._wall_ms = wall_ms
        self._clock = HybridClock()
        self._sequence = 0
        self.last_change: StateChange | None = None
        self._pending: list[BatchAccumulator] = []
        self._differs: list[Differ] = []
        self._room = asyncio.Semaphore(self._settings.pending_changes_max)
        self._unsettled: set[asyncio.Future[Dot]] = set()
        self._is_closing = False
        self._flushers: list[asyncio.Future[None]] = []
        self._answering: asyncio.Future[None] | None = None

    async def __aenter__(self) -> Self:
        await self._learn()
        self._flushers = [
            asyncio.ensure_future(self._run_flusher(partition))
            for partition in range(len(self._pending))
        ]
        if self._differs:
            self._answering = asyncio.ensure_future(
                answer_wanted(self._log, self._name, self._known_of, self._send_again)
            )
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._close()
        await asyncio.gather(*self._flushers)
        if self._answering is not None:
            self._answering.cancel()
            await asyncio.gather(self._answering, return_exceptions=True)

    async def _learn(self) -> None:
        """Learn from Kafka where we are, and how many partitions there are.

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
        limits, count = self._settings, len(await self._log.end_offsets(STATE_TOPIC))
        self._pending = [
            BatchAccumulator(limits.batch_changes_max, limits.batch_bytes_max) for _ in range(count)
        ]
        if limits.diff_bytes:
            # Patches build on what the same producer wrote: no other process may have its name.
            self._name = f"{self._name}#{os.urandom(4).hex()}"
            self._differs = [Differ(limits.diff_bytes // count) for _ in range(count)]

    def _close(self) -> None:
        """Take nothing new, and send what is there at once."""
        self._is_closing = True
        for pending in self._pending:
            pending.close()

    async def flush(self) -> None:
        """Wait until all changes so far are durable or have failed."""
        if self._unsettled:
            await asyncio.wait(list(self._unsettled))

    def observe(self, stamp: int) -> None:
        """Learn the hybrid timestamp of what was read: whoever overwrites it from now on wins.

        Raises:
            ClockTooFarError: It is so far ahead of our clock that no write of ours would win now.
        """
        ahead_ms = stamp_wall_ms(stamp) - self._wall_ms()
        if ahead_ms > OBSERVED_MS_MAX:
            raise ClockTooFarError(
                f"the current value is stamped {ahead_ms:,} ms ahead of this clock and would hide "
                "this change: synchronise the clocks and retry"
            )
        self._clock.observe(stamp)

    async def put(
        self, entity_id: str, document: Mapping[str, Any], *, entity_type: str = ""
    ) -> asyncio.Future[Dot]:
        """Write a whole document; waits only when too much is pending.

        Returns:
            A future of the change's place, done when it is durable, or its `LogError`.

        Raises:
            InvalidChangeError: The change cannot be.
        """
        return await self._send("put", entity_id, entity_type, document=dump_document(document))

    async def patch(
        self,
        entity_id: str,
        fields: Mapping[str, Any],
        *,
        remove: tuple[str, ...] = (),
        entity_type: str = "",
    ) -> asyncio.Future[Dot]:
        """Set single fields by JSON Pointer, and remove others; see `put`."""
        return await self.write_fields(
            entity_id, {"patch": fields, "remove": remove}, entity_type=entity_type
        )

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
            entity_type: Its type; empty keeps it.
            token: What was read before: `discard` and `concurrent` change only what it covers, and
                what was written in this region.
        """
        deltas = field_deltas(written)
        vector: Mapping[str, int] = {}
        if needs_seen(deltas):
            vector = read_token(token).get(partition_of(entity_id, len(self._pending)), {})
        seen = [{"region": region, "offset": offset} for region, offset in vector.items()]
        return await self._send("patch", entity_id, entity_type, deltas=deltas, seen=seen)

    async def delete(self, entity_id: str, *, entity_type: str = "") -> asyncio.Future[Dot]:
        """Delete an entity; see `put`."""
        return await self._send("delete", entity_id, entity_type)

    async def _send(
        self, operation: Operation, entity_id: str, entity_type: str, **content: Any
    ) -> asyncio.Future[Dot]:
        """Queue a change; `content` is what it has beside the usual, by its fields' names."""
        check_entity_id(entity_id)
        check_text("type", entity_type)
        if self._encryption is not None:
            content = self._encryption.encrypt_content(entity_id, content)
        self._check_open()
        await self._room.acquire()
        try:
            self._check_open()  # it may have closed while we waited
        except DwcpError:
            self._room.release()
            raise
        self._sequence += 1
        change: Any = {
            "change_id": f"{self._name}/{self._sequence}",
            "entity_id": entity_id,
            "entity_type": entity_type,
            "operation": operation,
            "document": None,
            "deltas": [],
            "origin_region": self._region,
            **content,
        }
        if "hybrid_timestamp" not in content:
            change["hybrid_timestamp"] = self._clock.tick(self._wall_ms())
        self.last_change = change
        return self._queue(change)

    def _known_of(self, entity_id: str) -> Known | None:
        return self._differs[partition_of(entity_id, len(self._pending))].known(entity_id)

    async def _send_again(self, entity_id: str, entity_type: str, known: Known) -> None:
        """Send a whole document with its own stamp: it wins over what it would have won over."""
        self._differs[partition_of(entity_id, len(self._pending))].forget(entity_id)
        await self._send(
            "put", entity_id, entity_type, document=known.text, hybrid_timestamp=known.stamp
        )

    def _check_open(self) -> None:
        if not self._flushers or self._is_closing:
            raise DwcpError("the producer is not open: use it as an async context manager")

    def _queue(self, change: StateChange) -> asyncio.Future[Dot]:
        stored: asyncio.Future[Dot] = asyncio.get_running_loop().create_future()
        stored.add_done_callback(self._settle)
        self._unsettled.add(stored)
        self._pending[partition_of(change["entity_id"], len(self._pending))].add(change, stored)
        return stored

    def _settle(self, stored: asyncio.Future[Dot]) -> None:
        self._unsettled.discard(stored)
        self._room.release()
        if not stored.cancelled():
            stored.exception()  # seen: whoever wants it awaits the future

    async def _run_flusher(self, partition: int) -> None:
        try:
            await self._flush_partition(partition)
        except Exception as error:  # a bug of ours: nobody may wait for ever because of it
            self._close()
            for stored in list(self._unsettled):
                if not stored.done():
                    stored.set_exception(error)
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
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(pending.is_full.wait(), self._settings.linger_ms / 1_000)
            await self._flush_batch(partition, pending.take())

    async def _flush_batch(self, partition: int, taken: Sequence[Waiting]) -> None:
        differ = self._differs[partition] if self._differs else None
        changes = [waiting.change for waiting in taken]
        if differ is not None:
            changes = differ.convert(changes)
        batch = {"producer": self._name, "changes": changes}
        try:
            if self._encryption is not None:
                await self._encryption.store()
            traces = dict.fromkeys(waiting.trace for waiting in taken if waiting.trace)
            headers = tuple((tracing.HEADER, trace.encode()) for trace in traces)
            record = NewRecord(None, encode_event("StateBatch", batch), headers)
            (offset,) = await self._log.append(STATE_TOPIC, partition, [record])
        except DwcpError as error:
            if differ is not None:
                differ.failed()
            if not isinstance(error, RecordTooLargeError) or len(taken) == 1:
                _fail(taken, error)
                return
            # One of them is, or all together: its neighbours must not suffer.
            middle = len(taken) // 2
            await self._flush_batch(partition, taken[:middle])
            await self._flush_batch(partition, taken[middle:])
            return
        if differ is not None:
            differ.stored()
        for index, (_, _, stored, _) in enumerate(taken):
            if not stored.done():
                stored.set_result(Dot(self._region, partition, offset, index))


def _fail(taken: Sequence[Waiting], error: DwcpError) -> None:
    for _, _, stored, _ in taken:
        if not stored.done():
            stored.set_exception(error)
