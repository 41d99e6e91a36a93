"""What a transactional producer does with answers that a real broker seldom gives."""

from types import SimpleNamespace
from typing import Any

import pytest
from aiokafka import TopicPartition, errors
from aiokafka.protocol.produce import ProduceRequest_v7

from connectors.kafka.transactions import Transactions
from connectors.log import NewRecord
from connectors.record_batch import build_batch, read_header
from schemas.errors import NoLeaderError
from tests.simulation.virtual_time import run

PLACE = TopicPartition("orders", 0)
BATCH = build_batch([NewRecord(None, b"%d" % number, (), 1) for number in range(3)])


class Broker:
    """Answers produce requests with given errors, then takes them; ids in `blocked` get nothing."""

    def __init__(self, *codes: type[errors.BrokerResponseError]) -> None:
        self.codes = [kind.errno for kind in codes]
        self.sequences: list[int] = []
        self.blocked: set[str] = set()
        self.partitions = {n: SimpleNamespace(leader=1, replicas=[1], isr=[1]) for n in (0, 1)}
        self.cluster = SimpleNamespace(_partitions={PLACE.topic: self.partitions})

    async def send(self, _node: int, request: Any, **_: object) -> Any:
        if not isinstance(request, ProduceRequest_v7):
            code = errors.ConcurrentTransactions.errno * (request._transactional_id in self.blocked)
            added = [(PLACE.topic, [(0, code)])]
            return SimpleNamespace(error_code=code, errors=added, producer_id=7, producer_epoch=1)
        ((topic, ((partition, batch),)),) = ProduceRequest_v7.decode(request.encode()).topics
        self.sequences.append(read_header(batch).base_sequence)
        code = self.codes.pop(0) if self.codes else 0
        return SimpleNamespace(topics=[(topic, [(partition, code, 10 * len(self.sequences))])])

    async def coordinator_lookup(self, *_: object) -> int:
        return 1

    async def bootstrap(self) -> None:
        """It is there."""

    def force_metadata_update(self) -> None:
        """Nothing changes."""


def started(broker: Broker) -> Transactions:
    producer = Transactions(broker, 1_000)
    run(producer.start(["first", "second", "third"]))
    return producer


def write(producer: Transactions, count: int, place: TopicPartition = PLACE) -> list[int]:
    return run(producer.write({place: [BATCH] * count}, is_patient=False))[place]


def test_a_batch_that_was_not_taken_is_sent_again_as_it_was() -> None:
    broker = Broker(errors.NotLeaderForPartitionError, errors.RequestTimedOutError)
    assert write(started(broker), 2) == [30, 40]
    assert broker.sequences == [0, 0, 0, 3]


def test_a_fenced_writer_and_a_batch_that_is_too_large_end_it() -> None:
    with pytest.raises(errors.ProducerFenced):
        write(started(Broker(errors.InvalidProducerEpoch)), 1)
    with pytest.raises(errors.MessageSizeTooLargeError):
        write(started(Broker(errors.MessageSizeTooLargeError)), 1)


def test_sequence_numbers_begin_at_0_again() -> None:
    producer = started(broker := Broker())
    producer._sequences[PLACE] = 2**31 - 2
    write(producer, 2)
    assert broker.sequences == [2**31 - 2, 1]


def test_a_partition_that_fails_before_its_marker_costs_one_id() -> None:
    producer = started(broker := Broker())
    write(producer, 1)
    run(producer.end(commit=True))
    broker.partitions[0].leader = -1
    broker.blocked.add(producer.name)

    with pytest.raises(NoLeaderError, match="orders/0"):
        write(producer, 1, PLACE._replace(partition=1))
    assert (producer.name, started(broker).name) == ("first", "second")
