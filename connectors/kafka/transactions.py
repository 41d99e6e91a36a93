"""Kafka's transactions for whole record batches, on aiokafka's connections.

aiokafka's own producer takes no finished batches, and retries for ever without saying why.

A transaction ends only when each of its partitions has taken a marker. While one of them has no
leader, or too few in-sync replicas, its transactional id can do nothing else: every request gets
`ConcurrentTransactions`. The other partitions get their markers all the same.
"""

import asyncio
import struct
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, Self

import structlog
from aiokafka import TopicPartition, errors
from aiokafka.client import AIOKafkaClient, ConnectionGroup, CoordinationType
from aiokafka.protocol.fetch import FetchRequest
from aiokafka.protocol.produce import ProduceRequest_v7
from aiokafka.protocol.transaction import (
    AddPartitionsToTxnRequest,
    EndTxnRequest,
    InitProducerIdRequest,
)
from aiokafka.protocol.types import String

from connectors.kafka.partitions import Partitions
from connectors.record_batch import committed_batches, read_header, read_records, readdressed

log = structlog.get_logger(__name__)

RETRY_S: Final = 0.1
MARKERS_S: Final = 0.002  # the markers of a transaction take about so long on a broker nearby
BLOCKED_S: Final = 2.0  # for an id's last transaction to end, if there is a spare id
FETCH_BYTES: Final = 1 << 18
_UNCOMMITTED: Final = 0  # isolation level
_ALL_ACKS: Final = -1
_SEQUENCES: Final = 1 << 31
_TEXT: Final = String("utf-8")


class Transactions:
    """One transactional producer. Methods retry until cancelled, and raise aiokafka's errors.

    After an error or a cancellation it can only be closed.

    Args:
        client: Connections, not opened yet.
        timeout_ms: After how long the broker aborts an open transaction.

    Attributes:
        name: Its transactional id, once it is started.
    """

    def __init__(self, client: AIOKafkaClient, timeout_ms: int) -> None:
        self.name = ""
        self.partitions = Partitions(client)
        self._client = client
        self._timeout_ms = timeout_ms
        self._coordinator: int | None = None
        self._identity = (-1, -1)  # producer id and epoch
        self._sequences = Counter[TopicPartition]()
        self._last: Sequence[TopicPartition] = ()

    async def start(self, names: Sequence[str]) -> None:
        """Take the first transactional id whose last transaction ends; its last owner is fenced."""
        await self._client.bootstrap()
        for name in names:
            self.name, self._coordinator = name, None
            request = InitProducerIdRequest(name, self._timeout_ms)
            try:
                answer = await self._coordinate(request, has_spare=name != names[-1])
            except errors.ConcurrentTransactions:
                log.warning("transactional_id.blocked", id=name)
            else:
                self._identity = (answer.producer_id, answer.producer_epoch)
                return

    async def write(
        self, batches: Mapping[TopicPartition, Sequence[bytes]], *, is_patient: bool
    ) -> dict[TopicPartition, list[int]]:
        """Begin a transaction and write batches in it; returns the first offset of each.

        Args:
            batches: At least one for each partition.
            is_patient: Whether to wait for a partition that takes no writes.

        Raises:
            LogUnavailableError: Such a partition holds up this transaction or the last one.
        """
        watched = () if is_patient else (*self._last, *batches)
        request = AddPartitionsToTxnRequest(self.name, *self._identity, _by_topic(batches))
        await self._coordinate(request, _partition_codes, watched)
        self._last = [*batches]
        offsets: dict[TopicPartition, list[int]] = {place: [] for place in batches}
        # Kafka takes one batch of a partition with each request.
        while left := [place for place in batches if len(offsets[place]) < len(batches[place])]:
            turn = {place: batches[place][len(offsets[place])] for place in left}
            written = await self._produce(turn)
            for place, offset in written.items():
                offsets[place].append(offset)
                self._sequences[place] += read_header(turn[place]).record_count
            if len(written) < len(turn):
                await self._back_off(watched)
        return offsets

    async def end(self, *, commit: bool) -> None:
        """Commit the transaction, or abort it."""
        await self._coordinate(EndTxnRequest(self.name, *self._identity, commit))

    async def has_key(self, place: TopicPartition, offsets: range, key: bytes) -> bool:
        """Tell whether a record with a key stands at one of these offsets, committed or not."""
        at = offsets.start
        while at < offsets.stop:
            wanted = [(place.topic, [(place.partition, at, FETCH_BYTES)])]
            request = FetchRequest(0, 1, FETCH_BYTES, _UNCOMMITTED, wanted)
            found = await self._ask_leader(self.partitions.leader(place), request)
            if place not in found or not found[place][-1]:
                await self._back_off()
                continue
            batches, at = committed_batches(found[place][-1], at, aborted=())
            records = (record for batch in batches for record in read_records(batch))
            if any(one.key == key and one.offset in offsets for one in records):
                return True
        return False

    async def close(self) -> None:
        """Release all connections; an open transaction stays open."""
        await self._client.close()

    async def _coordinate(
        self,
        request: Any,
        codes: Callable[[Any], Iterable[int]] = lambda answer: [answer.error_code],
        watched: Iterable[TopicPartition] = (),
        *,
        has_spare: bool = False,
    ) -> Any:
        """Send a request to the transaction coordinator until it is granted."""
        blocked_s = 0.0
        while True:
            try:
                if self._coordinator is None:
                    kind = CoordinationType.TRANSACTION
                    self._coordinator = await self._client.coordinator_lookup(kind, self.name)
                group = ConnectionGroup.COORDINATION
                answer = await self._client.send(self._coordinator, request, group=group)
                for code in codes(answer):
                    _raise_for(code)
            except errors.ConcurrentTransactions:
                if has_spare and blocked_s > BLOCKED_S:
                    raise
                wait_s = min(RETRY_S, MARKERS_S + blocked_s / 2)
                blocked_s += wait_s
                await (asyncio.sleep(wait_s) if wait_s < RETRY_S else self._back_off(watched))
            except errors.KafkaError as error:
                if not error.retriable:
                    raise
                self._coordinator = None
                await self._back_off(watched)
            else:
                return answer

    async def _produce(self, turn: Mapping[TopicPartition, bytes]) -> dict[TopicPartition, int]:
        """Send one batch to each partition; returns the offsets of those that were taken."""
        by_leader: dict[int | None, dict[TopicPartition, bytes]] = {}
        for place, batch in turn.items():
            ours = readdressed(batch, *self._identity, self._sequences[place] % _SEQUENCES)
            by_leader.setdefault(self.partitions.leader(place), {})[place] = ours
        requests = {n: _Produce(self.name, self._timeout_ms, b) for n, b in by_leader.items()}
        asked = [asyncio.ensure_future(self._ask_leader(*one)) for one in requests.items()]
        try:
            answers = await asyncio.gather(*asked)
        finally:
            for one in asked:  # else it may open a connection after we are closed
                one.cancel()
        return {place: found[0] for answer in answers for place, found in answer.items()}

    async def _ask_leader(self, leader: int | None, request: Any) -> dict[TopicPartition, Any]:
        """Return the answer for each partition, but for those that have to be asked again."""
        try:
            topics = () if leader is None else (await self._client.send(leader, request)).topics
        except errors.KafkaError as error:
            if not error.retriable:
                raise
            return {}
        found = {}
        for topic, partitions in topics:
            for partition, code, *rest in partitions:
                if not errors.for_code(code).retriable:
                    _raise_for(code, f" at {topic}/{partition}")
                    found[TopicPartition(topic, partition)] = rest
        return found

    async def _back_off(self, watched: Iterable[TopicPartition] = ()) -> None:
        """Wait before another try; raises why a watched partition takes no writes."""
        self._client.force_metadata_update()
        await asyncio.sleep(RETRY_S)
        for place in watched:
            if refusal := self.partitions.refusal(place):
                raise refusal


class _Produce(ProduceRequest_v7):  # type: ignore[misc] # aiokafka is untyped
    """aiokafka's own request copies each batch for each level of the protocol's types."""

    def __init__(self, name: str, timeout_ms: int, batches: Mapping[TopicPartition, bytes]) -> None:
        super().__init__(name, _ALL_ACKS, timeout_ms, [])
        topics = _by_topic(batches)
        self._parts = [_TEXT.encode(name), struct.pack(">hii", _ALL_ACKS, timeout_ms, len(topics))]
        for topic, partitions in topics:
            self._parts += (_TEXT.encode(topic), struct.pack(">i", len(partitions)))
            for partition in partitions:
                batch = batches[TopicPartition(topic, partition)]
                self._parts += (struct.pack(">ii", partition, len(batch)), batch)

    def prepare(self, _versions: object) -> Self:
        """Return itself: every broker since Kafka 2.1 knows this version."""
        return self

    def encode(self) -> bytes:
        """Return its bytes."""
        return b"".join(self._parts)


def _by_topic(places: Iterable[TopicPartition]) -> list[tuple[str, list[int]]]:
    found: dict[str, list[int]] = {}
    for topic, partition in places:
        found.setdefault(topic, []).append(partition)
    return [*found.items()]


def _partition_codes(answer: Any) -> list[int]:
    """Return the errors of AddPartitionsToTxn, their cause first."""
    codes = {code for _, partitions in answer.errors for _, code in partitions}
    return sorted(codes, key=lambda code: code == errors.OperationNotAttempted.errno)


def _raise_for(code: int, where: str = "") -> None:
    if code == errors.InvalidProducerEpoch.errno:
        raise errors.ProducerFenced
    if code:
        raise errors.for_code(code)(f"Kafka's error {code}{where}")
