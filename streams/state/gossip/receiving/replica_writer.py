"""Appends what one session takes in: units that wait go together, one append a partition.

A unit costs the broker a request for every partition that it touches, whatever it holds. While one
group is being appended the next gathers; so the busier the region, the larger the groups.
"""

import asyncio
import contextlib
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Final

import structlog

from connectors.log import RecordRange
from connectors.timing import now_s, wait_for_event
from schemas.errors import BadUnitError, LinkError
from schemas.safe_text import safe_text
from streams import topics
from streams.links.status import ReceiverStatus
from streams.state.gossip.timed_encoding import decode_timed, in_thread_if_large
from streams.state.partitions.owning.manager import PartitionManager
from streams.state.records.replication import decode_batch
from transport.session.events import Unit
from transport.session.inbound import InboundSession

log = structlog.get_logger(__name__)

GROUP_BYTES: Final = 4 << 20  # raw
# An ACK only returns credit and feeds the sender's status, so small units can share one.
ACK_INTERVAL_S: Final = 0.4
ACK_CREDIT_SHARE: Final = 1 / 64  # this much of the credit is returned without waiting


@dataclass(frozen=True, slots=True)
class Decoded:
    """A unit, the ranges that it held (none when its epoch was refused before), and the CPU."""

    unit: Unit
    ranges: list[RecordRange]
    cpu_ns: int


# The units decoded, and why the first that still waits could not be.
Group = tuple[list[Decoded], BadUnitError | None]


class ReplicaWriter:
    """The units of one session on their way into the replica topic.

    Args:
        session: Decodes and answers.
        partitions: Where they go.
        flush: Sends what the session has to say.

    Attributes:
        waiting: Units not yet taken into a group; the credit bounds them.
        cursors: Next offset wanted of the origin's log, by partition.
        status: Where it is written what became of them.
        on_range: Given the partition number of a range, returns its origin and real partition.
        on_forwarded: Told of a range of another origin than the peer, before its append.
        on_rewound: Told when a unit was refused.
    """

    def __init__(
        self, session: InboundSession, partitions: PartitionManager, flush: Callable[[], None]
    ) -> None:
        self.cursors: dict[int, int] = {}
        self.status = ReceiverStatus("")
        self.on_range: Callable[[int], tuple[str, int]] = lambda p: (session.peer_region, p)
        self.on_forwarded: Callable[[str, RecordRange], Awaitable[None]] | None = None
        self.on_rewound: Callable[[], None] = lambda: None
        self._session = session
        self._partitions = partitions
        self._flush = flush
        self.waiting: deque[Unit] = deque()
        self._came = asyncio.Event()
        self._is_ending = False
        self._unacknowledged: list[Unit] = []
        self._ack_due_s = 0.0

    def put(self, unit: Unit) -> None:
        """Let a unit wait for its append, behind those before it."""
        self.waiting.append(unit)
        self._came.set()

    def end(self) -> None:
        """Let `run` return when all that waits has been appended."""
        self._is_ending = True
        self._came.set()

    async def run(self) -> None:
        """Append until `end`.

        Raises:
            DwcpError: Of a partition, or of the session; what was under way has ended.
        """
        while self.waiting or not self._is_ending:
            if self.waiting:
                await self.append_some()
            else:
                self._came.clear()
                await self._wait_for_units()
        if self._unacknowledged:
            self._send_ack()
            with contextlib.suppress(LinkError):  # the next WELCOME carries the same offsets
                self._flush()

    async def _wait_for_units(self) -> None:
        """Wait for a unit or the end, or until an ACK is due."""
        wait_s = self._ack_due_s - now_s() if self._unacknowledged else None
        if not await wait_for_event(self._came, wait_s):
            self._send_ack()
            self._flush()

    async def append_some(self) -> None:
        """Append a group of what waits, and answer."""
        # A sweep is small, but works through the whole cache.
        raw_bytes = sum(GROUP_BYTES if unit.is_sweep else unit.raw_bytes for unit in self.waiting)
        group, error = await in_thread_if_large(raw_bytes, self._decode)
        try:
            await self._append_all(part for one in group for part in one.ranges)
        except BadUnitError:
            await self._append_singly(group)  # finds which; what was appended is left out
        else:
            self._acknowledge(group)
            if error is not None:
                self._refuse(self.waiting.popleft(), error)
        self._flush()

    def _decode(self) -> Group:
        """Take units that wait, about `GROUP_BYTES`; one that cannot be decoded stays first."""
        group: list[Decoded] = []
        room = GROUP_BYTES
        while self.waiting and room > 0:
            unit = self.waiting[0]
            try:
                raw, cpu_ns = decode_timed(self._session, unit)
                ranges = decode_batch(raw) if raw is not None else []
            except BadUnitError as error:
                return group, error
            group.append(Decoded(self.waiting.popleft(), ranges, cpu_ns))
            room -= unit.raw_bytes
        return group, None

    async def _append_singly(self, group: Sequence[Decoded]) -> None:
        """Append unit by unit up to one that leaves a hole; what follows it is decoded again."""
        for number, one in enumerate(group):
            try:
                await self._append_all(one.ranges)
            except BadUnitError as error:
                self.waiting.extendleft(each.unit for each in reversed(group[number + 1 :]))
                self._refuse(one.unit, error)
                return
            self._acknowledge([one])

    def _acknowledge(self, group: Sequence[Decoded]) -> None:
        for one in group:
            self.status.units += 1
            self.status.encoded_bytes += len(one.unit.payload)
            if one.ranges or one.unit.is_sweep:  # else nobody knows whether its header is true
                self.status.flows[topics.STATE].note(one.unit.payload, one.cpu_ns)
        if group:  # also of what was dropped: else its credit would be gone for ever
            self._unacknowledged += [decoded.unit for decoded in group]
            held_bytes = sum(unit.raw_bytes for unit in self._unacknowledged)
            is_due = asyncio.get_running_loop().time() >= self._ack_due_s
            if is_due or held_bytes >= self._session.settings.credit_bytes * ACK_CREDIT_SHARE:
                self._send_ack()

    def _send_ack(self) -> None:
        if self._unacknowledged:
            self._session.acknowledge(self._unacknowledged, self.cursors)
            self._unacknowledged = []
            self._ack_due_s = asyncio.get_running_loop().time() + ACK_INTERVAL_S

    def _refuse(self, unit: Unit, error: BadUnitError) -> None:
        log.warning("unit.refused", peer=self._session.peer_region, error=str(error))
        self.status.refused_epochs += 1
        self.status.flows[topics.STATE].nacks += 1
        self._send_ack()  # answers keep the order of the units
        self._session.refuse_epoch(unit, safe_text(error), self.cursors)
        self.on_rewound()

    async def _append_all(self, ranges: Iterable[RecordRange]) -> None:
        """Append ranges, those of each partition in order, partitions side by side.

        All have ended, one way or the other, when this returns or raises.
        """
        jobs = [self._append_each(parts) for parts in joined(ranges).values()]
        for result in await asyncio.gather(*jobs, return_exceptions=True):
            if isinstance(result, BaseException):
                raise result

    async def _append_each(self, ranges: Iterable[RecordRange]) -> None:
        for part in ranges:
            origin, partition = self.on_range(part.partition)
            owned = self._partitions.get(partition)
            placed = part._replace(partition=partition)
            if origin != self._session.peer_region and self.on_forwarded is not None:
                await self.on_forwarded(origin, placed)
            count = await owned.replicas.append(origin, placed)
            self.status.records += count
            if origin == self._session.peer_region:
                self.cursors[partition] = max(self.cursors.get(partition, 0), part.to_offset)


def joined(ranges: Iterable[RecordRange]) -> dict[int, list[RecordRange]]:
    """Return the ranges by partition; those that follow one another without a hole are one."""
    runs: dict[int, list[list[RecordRange]]] = {}
    for part in ranges:
        of_partition = runs.setdefault(part.partition, [])
        if of_partition and of_partition[-1][-1].to_offset == part.from_offset:
            of_partition[-1].append(part)
        else:
            of_partition.append([part])
    return {partition: list(map(_one_range, found)) for partition, found in runs.items()}


def _one_range(run: Sequence[RecordRange]) -> RecordRange:
    records = [*chain.from_iterable(part.records for part in run)]
    return RecordRange(run[0].partition, run[0].from_offset, run[-1].to_offset, records)
