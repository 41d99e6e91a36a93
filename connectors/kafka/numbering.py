"""Sequence numbers for the batches of aiokafka's producer, so that a repeated one is stored once.

aiokafka's own idempotence does not serve a producer that has to last. After one refused record, or
a broker that has lost the end of its log, the partition refuses all later batches. It also asks for
a producer id at its start, which Kafka denies to a login that may only read.

A partition has one batch in flight. So a batch that is refused for its number is not stored, and
may be sent again under a new producer id.
"""

from collections import Counter
from collections.abc import Collection
from typing import Any, Final
from weakref import WeakSet

from aiokafka import errors
from aiokafka.protocol.transaction import InitProducerIdRequest

from connectors.batches.record_batch import readdressed_parts
from connectors.kafka.protocol.error_codes import raise_for

NUMBER_REFUSALS: Final = (errors.OutOfOrderSequenceNumber, errors.UnknownProducerId)
_SEQUENCES: Final = 1 << 31
_UNUSED_TIMEOUT_MS: Final = 60_000  # of transactions


class BatchNumbering:
    """The producer id and the sequences of one producer."""

    def __init__(self, client: Any) -> None:
        self._client = client
        self._identity: tuple[int, int] | None = None  # producer id and epoch
        self._sequences = Counter[Any]()
        self._numbered = WeakSet[Any]()

    async def number(self, batches: Collection[Any], node_id: int) -> None:
        """Number those that are new; raises aiokafka's errors if the broker gives no id."""
        new = [batch for batch in batches if batch not in self._numbered]
        if not new:
            return
        identity = self._identity or await self._new_identity(node_id)
        for batch in new:
            sequence = self._sequences[batch.tp]
            content = bytes(batch.get_data_buffer())
            parts = readdressed_parts(content, *identity, sequence, is_transactional=False)
            batch._builder._buffer = b"".join(parts)  # noqa: SLF001 - it builds a batch only once
            self._sequences[batch.tp] = (sequence + batch.record_count) % _SEQUENCES
            self._numbered.add(batch)

    def start_over(self, refused: Any) -> None:
        """Give a new producer id to this batch, and to all that have no number yet."""
        self._numbered.discard(refused)
        self._identity = None

    async def _new_identity(self, node_id: int) -> tuple[int, int]:
        request = InitProducerIdRequest(None, _UNUSED_TIMEOUT_MS)
        response = await self._client.send(node_id, request)
        raise_for(response.error_code)
        self._identity = (response.producer_id, response.producer_epoch)
        self._sequences.clear()
        return self._identity
