"""Confirms where a transaction's batches stand, before it commits.

A Produce request names neither a topic id nor a leader epoch. It succeeds on a topic that was
recreated, and may succeed on a leader that has lost earlier records. A fetch names both; where
it cannot name the id, that is looked up after the write.

Batches that land right behind the marker of the last transaction need no fetch: a log that was
recreated or truncated would end elsewhere.
"""

import asyncio
import contextlib
import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from aiokafka import errors

from connectors.batches.record_batch import (
    BatchHeader,
    expanded,
    read_header,
    read_records,
    scan_fetch,
)
from connectors.errors import (
    LogDivergedError,
    OpenTransactionError,
    TopicIdChangedError,
    for_partition,
)
from connectors.kafka.cluster import Cluster, Leader
from connectors.kafka.connections import Address
from connectors.kafka.consumer.offsets import Leaders, all_or_raise, ask_leaders, check_positions
from connectors.kafka.errors import leader_error
from connectors.kafka.protocol.error_codes import broker_error, raise_for
from connectors.kafka.protocol.fetch import Fetch, PartitionData, PartitionFetch
from connectors.kafka.protocol.requests import READ_COMMITTED, READ_UNCOMMITTED
from connectors.kernel.layout import TRANSACTIONAL
from connectors.kernel.selection import kernel
from connectors.log import Append, EpochOffset, LogRecord, TopicPartition, Written
from schemas.errors import LogError, LogUnavailableError, OffsetOutOfRangeError

SCAN_BYTES: Final = 1 << 20
CONFIRMED_S: Final = 5.0  # then even such batches are confirmed, for their leader epoch


class Receipt(NamedTuple):
    """A written batch's header, with its offset in the target, and the leader it was sent to."""

    header: BatchHeader
    leader: Leader


class _End(NamedTuple):
    """The `last` batch may be later than the `confirmed` one."""

    leader: Leader
    confirmed: EpochOffset
    confirmed_s: float
    last: BatchHeader


class WrittenEnds:
    """Where one writer's records end, in each partition that it has copied batches to.

    Args:
        cluster: The writer's connections.
        before_retry: Raises if the writer does not wait for a partition that has no leader.
    """

    def __init__(self, cluster: Cluster, before_retry: Callable[[], None]) -> None:
        self._cluster = cluster
        self._before_retry = before_retry
        self._ends: dict[TopicPartition, _End] = {}

    def continue_from(self, others: Iterable["WrittenEnds"], tp: TopicPartition) -> None:
        """Go on from where other writers have left a partition.

        Of several ends, an election puts the last one of the oldest leader at the greatest risk.
        """
        if ends := [end for other in others if (end := other.end_of(tp))]:
            self._ends[tp] = max(
                ends, key=lambda end: (-end.confirmed.leader_epoch, end.last.next_offset)
            )
        else:
            self._ends.pop(tp, None)

    def end_of(self, tp: TopicPartition) -> _End | None:
        """See `continue_from`."""
        return self._ends.get(tp)

    def doubt(self, tp: TopicPartition) -> None:
        """Have the next batches confirmed, wherever they land."""
        if end := self._ends.get(tp):
            self._ends[tp] = end._replace(confirmed_s=-math.inf)

    def extend(
        self,
        receipts: Mapping[TopicPartition, Sequence[Receipt]],
        topic_ids: Mapping[TopicPartition, str],
    ) -> bool:
        """Accept the batches if all follow our last marker; else return False, for `confirm`."""
        since_s = asyncio.get_running_loop().time() - CONFIRMED_S
        ends = {}
        for tp in topic_ids.keys() & receipts.keys():
            end, first, last = self._ends.get(tp), receipts[tp][0], receipts[tp][-1]
            if end is None or end.confirmed_s < since_s or end.leader.topic_id != topic_ids[tp]:
                return False
            is_same_leader = end.leader == first.leader == last.leader
            if not is_same_leader or first.header.base_offset != end.last.next_offset + 1:
                return False
            ends[tp] = _End(end.leader, end.confirmed, end.confirmed_s, last.header)
        self._ends |= ends
        return True

    async def confirm(
        self,
        receipts: Mapping[TopicPartition, Sequence[Receipt]],
        topic_ids: Mapping[TopicPartition, str],
    ) -> dict[TopicPartition, EpochOffset]:
        """Return the new end of each partition of `topic_ids` that was written to.

        Raises:
            TopicIdChangedError: The batches went to another topic of the same name.
            LogDivergedError: Records of an earlier transaction are lost.
            LogError: Records of this one are, or the leader does not say.
        """
        offsets = {tp: receipts[tp][-1].header.next_offset for tp in topic_ids if tp in receipts}
        capabilities = await self._cluster.capabilities()
        if capabilities.has_topic_ids and not capabilities.has_fetch_by_id:
            self._cluster.doubt(topic for topic, _ in offsets)
        # Committed reads end before the open transaction, so no records come back.
        responses = await _fetch(self._cluster, offsets, 0, READ_COMMITTED, self._before_retry)
        for tp, (leader, _) in responses.items():
            if leader.topic_id != topic_ids[tp]:
                raise for_partition(TopicIdChangedError(tp[0], topic_ids[tp], leader.topic_id), tp)
        elected = [
            tp
            for tp, (leader, _) in responses.items()
            if tp in self._ends and self._ends[tp].confirmed.leader_epoch != leader.epoch
        ]
        await self.check({tp: topic_ids[tp] for tp in elected})
        ends, now_s = {}, asyncio.get_running_loop().time()
        for tp, (leader, data) in responses.items():
            self._check_follows(tp, leader, receipts[tp][0].header.base_offset)
            epoch = leader.epoch
            if leader != receipts[tp][0].leader or data.error_code:
                # If the first batch and the last are there, sequence numbers vouch for the rest.
                await self._stored_epoch(tp, receipts[tp][0].header)
                epoch = await self._stored_epoch(tp, receipts[tp][-1].header)
            ends[tp] = EpochOffset(offsets[tp], epoch)
            self._ends[tp] = _End(leader, ends[tp], now_s, receipts[tp][-1].header)
        return ends

    async def check(self, topic_ids: Mapping[TopicPartition, str]) -> None:
        """Raise `LogDivergedError` if one of these partitions has lost records of this writer."""
        known = {tp: self._ends[tp] for tp in topic_ids if tp in self._ends}
        ends = {
            tp: await self._position(tp, end)
            for tp, end in known.items()
            if end.leader.topic_id == topic_ids[tp]
        }
        failures = await check_positions(
            self._cluster, ends, is_patient=True, before_retry=self._before_retry
        )
        for error in failures.values():
            # Our next commit replaces a lost marker; an abort would take those records with it.
            if not isinstance(error, OpenTransactionError):
                raise error

    async def _position(self, tp: TopicPartition, end: _End) -> EpochOffset:
        """Return where the last batch ends; a leader may have stored it in a later epoch."""
        offset, epoch = end.last.next_offset, end.confirmed.leader_epoch
        if offset > end.confirmed.offset:
            # A fetch of a batch that is gone from the end would wait for it.
            ends = await high_watermarks(self._cluster, {tp: offset}, self._before_retry)
            with contextlib.suppress(OffsetOutOfRangeError):  # retention has deleted it
                if ends and (stored := await self._stored(tp, end.last)):
                    epoch = stored.leader_epoch
        return EpochOffset(offset, epoch)

    def _check_follows(self, tp: TopicPartition, leader: Leader, offset: int) -> None:
        """Notice the loss of records that were written after the last confirmed one."""
        end = self._ends.get(tp)
        if end is None or end.leader.topic_id != leader.topic_id:
            return
        if end.confirmed.offset <= offset < end.last.next_offset:
            raise LogDivergedError(*tp, end.last.next_offset, offset)

    async def _stored_epoch(self, tp: TopicPartition, sent: BatchHeader) -> int:
        """Read a batch back, and return the epoch of the leader that stored it."""
        if (stored := await self._stored(tp, sent)) is None:
            text = f"the new leader of {tp[0]}/{tp[1]} lacks records that were just written"
            raise for_partition(LogUnavailableError(text), tp)
        return stored.leader_epoch

    async def _stored(self, tp: TopicPartition, sent: BatchHeader) -> BatchHeader | None:
        """Return None if another batch stands in its place."""
        batch = await read_uncommitted(self._cluster, tp, sent.base_offset, 1, self._before_retry)
        stored = read_header(batch)
        fields = ("base_offset", "producer_id", "producer_epoch", "base_sequence")
        return stored if all(getattr(stored, f) == getattr(sent, f) for f in fields) else None


async def read_uncommitted(
    cluster: Cluster,
    tp: TopicPartition,
    offset: int,
    bytes_max: int,
    before_retry: Callable[[], None] = lambda: None,
) -> bytes:
    """Return at least one batch from an offset that was acknowledged; raises `LogError`."""
    _, data = (await _fetch(cluster, {tp: offset}, bytes_max, READ_UNCOMMITTED, before_retry))[tp]
    if data.error_code:
        raise leader_error(tp, broker_error(data.error_code, f"fetch from offset {offset}"))
    return bytes(data.records)


async def high_watermarks(
    cluster: Cluster, offsets: Mapping[TopicPartition, int], before_retry: Callable[[], None]
) -> dict[TopicPartition, int]:
    """Ask by a fetch from offsets near the ends; one that is out of range is left out."""
    responses = await _fetch(cluster, offsets, 0, READ_UNCOMMITTED, before_retry)
    return {tp: data.high_watermark for tp, (_, data) in responses.items() if not data.error_code}


async def written_keys(cluster: Cluster, tp: TopicPartition, offsets: range) -> dict[bytes, int]:
    """See `Log`."""
    keys: dict[bytes, int] = {}
    at = offsets.start
    while at < offsets.stop:
        records, at = await _written_from(cluster, tp, at, SCAN_BYTES)
        keys |= {r.key: r.offset for r in records if r.key is not None and r.offset in offsets}
    return keys


async def is_overtaken(cluster: Cluster, append: Append, written: Written) -> bool:
    """See `Written`."""
    if append.expected_end is None or not written.offsets:
        return False
    first = written.offsets[0]
    leading_count = sum(read_header(batch).record_count for batch in written.batches[:-1])
    if first < append.expected_end or first + leading_count != written.offsets[-1]:
        return True
    at = append.expected_end
    while at < first:
        records, at = await _written_from(cluster, append[:2], at, SCAN_BYTES)
        if any(append.expected_end <= record.offset < first for record in records):
            return True
    return False


async def stray_keys(
    cluster: Cluster, tp: TopicPartition, offsets: range, header: str
) -> dict[bytes, int]:
    """See `Log`. Of a producer whose records have the header, only one batch is opened."""
    keys: dict[bytes, int] = {}
    trusted_ids: set[int] = set()
    at = offsets.start
    while at < offsets.stop:
        _, data = (await _fetch(cluster, {tp: at}, SCAN_BYTES, READ_COMMITTED, lambda: None))[tp]
        if data.error_code:
            raise leader_error(tp, broker_error(data.error_code, f"fetch from offset {at}"))
        written = committed = scan_fetch(data.records, at, (), is_for_producing=False)
        if data.aborted:
            committed = scan_fetch(data.records, at, data.aborted, is_for_producing=False)
        if written.error is not None:
            raise written.error
        committed_at = {read_header(batch).base_offset for batch in committed.batches}
        for batch in written.batches:
            fields = read_header(batch)
            may_be_ours = fields.attributes & TRANSACTIONAL and fields.base_offset in committed_at
            if may_be_ours and fields.producer_id in trusted_ids:
                continue
            records = kernel.unpack(expanded(batch), LogRecord) or read_records(batch)
            if may_be_ours and all(header in dict(record.headers) for record in records):
                trusted_ids.update([fields.producer_id] if records else [])
            else:
                keys |= {
                    r.key: r.offset for r in records if r.key is not None and r.offset in offsets
                }
        at = written.next_offset
    return keys


async def written_record(cluster: Cluster, tp: TopicPartition, offset: int) -> LogRecord | None:
    """See `Log`."""
    records, _ = await _written_from(cluster, tp, offset, 1)
    return next((record for record in records if record.offset == offset), None)


async def _written_from(
    cluster: Cluster, tp: TopicPartition, offset: int, bytes_max: int
) -> tuple[Iterator[LogRecord], int]:
    """Return the records of one uncommitted fetch, and the offset after them."""
    data = await read_uncommitted(cluster, tp, offset, bytes_max)
    scan = scan_fetch(data, offset, (), is_for_producing=False)
    if scan.error is not None:
        raise scan.error
    return (record for batch in scan.batches for record in read_records(batch)), scan.next_offset


async def _fetch(
    cluster: Cluster,
    offsets: Mapping[TopicPartition, int],
    bytes_max: int,
    isolation_level: int,
    before_retry: Callable[[], None],
) -> dict[TopicPartition, tuple[Leader, PartitionData]]:
    """Fetch from the current leaders; the only error code returned is OFFSET_OUT_OF_RANGE."""

    async def ask(
        address: Address, leaders: Leaders
    ) -> dict[TopicPartition, tuple[Leader, PartitionData] | LogError]:
        fetches = (
            PartitionFetch(*tp, leader.topic_id, leader.epoch, offsets[tp], None, bytes_max)
            for tp, leader in leaders.items()
        )
        response = await cluster.ask(address, Fetch(fetches, 0, bytes_max, isolation_level))
        raise_for(response.error_code)
        results: dict[TopicPartition, tuple[Leader, PartitionData] | LogError] = {}
        for tp, leader in leaders.items():
            data = response.partitions.get(tp)
            if data is None or (bytes_max and not (data.records or data.error_code)):
                # Throttled, or a new leader's high watermark has yet to catch up.
                text = f"the leader of {tp[0]}/{tp[1]} does not return offset {offsets[tp]}"
                results[tp] = for_partition(LogUnavailableError(text), tp)
            elif data.error_code not in (0, errors.OffsetOutOfRangeError.errno):
                results[tp] = leader_error(tp, broker_error(data.error_code, "READ after a write"))
            else:
                results[tp] = (leader, data)
        return results

    results = await ask_leaders(cluster, offsets, ask, is_patient=True, before_retry=before_retry)
    return all_or_raise(results)
