"""What `KafkaLog` has to stand beyond the contract: strangers, transactions, faults.

The contract itself is `tests/system/contracts/test_log.py`.
"""

import asyncio
import contextlib
import dataclasses
import random
import re
import socket
import time
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest
from aiokafka import AIOKafkaProducer, errors
from confluent_kafka import Producer

from connectors.embedded.broker import KafkaBroker
from connectors.errors import TransactionAbortedError
from connectors.kafka import clients
from connectors.kafka.log import KafkaLog
from connectors.log import Append, LogRecord, NewRecord, TopicSpec
from connectors.transactional_ids import id_beside
from schemas.errors import (
    LogError,
    LogUnavailableError,
    OutcomeUnknownError,
    RecordTooLargeError,
)
from schemas.partitioning import partition_of
from streams.topics import TopicSettings, topic_specs
from tests.harness.clusters import OnKafka, flat, impatient, new_topic, take, values
from tests.harness.faults.relays import hang_up, serving
from tests.harness.faults.signals import paused
from tests.harness.kafka import free_port, unique_topic
from tests.harness.kafka_versions import is_before
from tests.harness.regions import new_broker, running
from tests.harness.stock import StockKafka
from tests.harness.waiting import until

pytestmark = pytest.mark.timeout(300)

HOUR_S = 3_600  # whoever waits for a time-out then hangs
ENDLESS = {"request_timeout_ms": HOUR_S * 1_000}


@pytest.fixture
async def cluster(kafka_broker: KafkaBroker) -> AsyncIterator[OnKafka]:
    made = OnKafka(kafka_broker.bootstrap)
    yield made
    await made.close()


async def test_an_open_transaction_holds_back_what_follows_it(cluster: OnKafka) -> None:
    log = cluster.log
    topic = await new_topic(log)
    await log.append(topic, 0, values("a"))
    async with cluster.transactional() as producer:
        await producer.begin_transaction()
        await producer.send_and_wait(topic, b"b", partition=0)
        await log.append(topic, 0, values("c"))
        assert await log.end_offsets(topic) == {0: 1}
        taking = asyncio.ensure_future(take(log, topic, {0: 0}, {0: 4}))
        await producer.commit_transaction()
    items = await asyncio.wait_for(taking, 60)

    assert [(r.offset, r.value) for r in flat(items)] == [(0, b"a"), (1, b"b"), (2, b"c")]
    assert await log.end_offsets(topic) == {0: 4}


STRANGE: list[dict[str, Any]] = [
    {"key": b"k", "value": b"plain"},
    {"key": None, "value": b""},
    {"key": b"", "value": None},
    {"key": None, "value": None},
    {"key": b"tombstone", "value": None, "timestamp": 1_234_567},
    {
        "key": b"k",
        "value": bytes(range(256)) * 100,
        "headers": [("a", b"1"), ("a", b""), ("", b"x")],
    },
    {"key": b"k", "value": b"v", "headers": [("null", None), ("größe", b"\xff")]},
]


@pytest.mark.parametrize("compression", ["none", "gzip", "snappy", "lz4", "zstd"])
async def test_we_read_what_librdkafka_writes(cluster: OnKafka, compression: str) -> None:
    topic = await new_topic(cluster.log)
    settings = {"bootstrap.servers": cluster.client["bootstrap_servers"], "linger.ms": 20}
    producer = Producer({**settings, "compression.type": compression})
    for record in STRANGE:
        producer.produce(topic, partition=0, **record)
    await asyncio.to_thread(producer.flush, 60)
    found = (await cluster.log.read(topic, 0, 0, len(STRANGE))).records

    assert [(r.key, r.value) for r in found] == [(r["key"], r["value"]) for r in STRANGE]
    assert found[4].record_time_ms == 1_234_567
    assert found[5].headers == (("a", b"1"), ("a", b""), ("", b"x"))
    assert found[6].headers == (("null", b""), ("größe", b"\xff"))
    assert all(isinstance(r.size_bytes, int) for r in found)


async def test_librdkafka_reads_what_we_write(cluster: OnKafka) -> None:
    topic = await new_topic(cluster.log)
    records = [
        NewRecord(b"k", b"x" * 5_000, (("a", b"1"), ("a", b""), ("größe", b"\xff")), 1_234_567),
        NewRecord(None, b"", (), 1),
        NewRecord(b"", None, (("", b""),), 2),
        NewRecord(None, None, (), 3),
    ]
    await cluster.log.append(topic, 0, records)

    assert cluster.stock.read(topic)[0] == {
        offset: (r.key, r.value, r.record_time_ms, r.headers) for offset, r in enumerate(records)
    }


async def test_librdkafka_partitions_as_we_do_once_it_is_told(cluster: OnKafka) -> None:
    topic = await new_topic(cluster.log, 7)
    dice = random.Random(7)
    letters = "aZ09-_/:. äß€😀"
    keys = {"".join(dice.choices(letters, k=dice.randint(1, 40))) for _ in range(1_000)}
    keys |= {f"vm-{n}" for n in range(1_000 - len(keys))}
    chosen: dict[str, int] = {}
    bootstrap = cluster.client["bootstrap_servers"]
    producer = Producer({"bootstrap.servers": bootstrap, "partitioner": "murmur2_random"})
    for key in sorted(keys):
        producer.produce(
            topic,
            key=key.encode(),
            value=b"",
            on_delivery=lambda _, m: chosen.update({m.key().decode(): m.partition()}),
        )
    await asyncio.to_thread(producer.flush, 60)

    assert len(chosen) == 1_000
    assert chosen == {key: partition_of(key, 7) for key in keys}


async def change_limit(cluster: OnKafka, topic: str, size: str) -> None:
    cluster.stock.alter(topic, {"max.message.bytes": size})
    await until(lambda: cluster.stock.settings(topic)["max.message.bytes"] == size, 60, "the limit")


async def test_our_producer_creates_no_topic_and_a_service_s_own_still_does(cluster: OnKafka):
    missing, wanted = unique_topic("missing"), unique_topic("wanted")
    async with clients.Producer(**cluster.client, request_timeout_ms=1_000) as producer:
        with pytest.raises(errors.UnknownTopicOrPartitionError):
            await producer.partitions_for(missing)
    async with AIOKafkaProducer(**cluster.client) as producer:
        await producer.partitions_for(wanted)

    assert {missing, wanted}.intersection(await cluster.log.list_topics()) == {wanted}


async def test_a_limit_changed_behind_us_is_noticed(cluster: OnKafka) -> None:
    """Lowered: the broker refuses, and says so for sure. Raised: we ask again."""
    log = cluster.log
    topic = await new_topic(log, max_message_bytes="30000")
    large = [NewRecord(None, random.Random(8).randbytes(20_000))]
    await log.append(topic, 0, large)
    await change_limit(cluster, topic, "10000")
    with pytest.raises(RecordTooLargeError):
        await log.append(topic, 0, large)
    assert await log.append(topic, 0, values("small")) == [1]

    larger = [NewRecord(None, random.Random(9).randbytes(50_000))]
    with pytest.raises(RecordTooLargeError):
        await log.append(topic, 0, larger)
    await change_limit(cluster, topic, "60000")
    assert await log.append(topic, 0, larger) == [2]


async def test_nothing_is_written_behind_a_refused_batch(cluster: OnKafka) -> None:
    log = cluster.log
    topic = await new_topic(log, 2)
    await log.append(topic, 0, values("a"))  # the limit is known now
    await log.set_topic_settings(topic, {"max.message.bytes": "100000"})
    large = NewRecord(None, random.Random(1).randbytes(300_000))
    with pytest.raises(LogError):
        await log.append(topic, 1, [large, *values("b")])

    assert await log.end_offsets(topic) == {0: 1, 1: 0}


async def test_our_topics_take_what_a_peer_s_broken_clock_says(cluster: OnKafka) -> None:
    """A peer's append time comes along into the replica topic, be it years ahead."""
    (spec,) = (s for s in topic_specs(TopicSettings()) if s.name == "dwcp.replica.state")
    spec = dataclasses.replace(spec, name=unique_topic("replica"))
    # Older brokers know neither limit on timestamps, and by default have none.
    assert len(await cluster.log.create_topics([spec])) == (2 if is_before("3.6") else 0)
    for hours in (2, 100_000):
        ahead_ms = time.time_ns() // 1_000_000 + hours * 3_600_000
        (at,) = await cluster.log.append(spec.name, 0, [NewRecord(None, b"", (), ahead_ms)])
        (record,) = (await cluster.log.read(spec.name, 0, at, at + 1)).records
        assert record.record_time_ms == ahead_ms


async def ask(log: KafkaLog, call: str) -> None:
    match call:
        case "append":
            await log.append("any", 0, values("a"))
        case "read":
            await log.read("any", 0, 0, 1)
        case "tail":
            await anext(log.tail("any", {0: 0}))
        case "create_topics":
            await log.create_topics(topic_specs(TopicSettings()))
        case _:
            await getattr(log, call)("any")


CALLS = ["append", "read", "tail", "create_topics", "start_offsets", "end_offsets"]


@contextlib.contextmanager
def silent_port() -> Iterator[int]:
    """Listen, and never say a word."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server.getsockname()[1]


@pytest.mark.parametrize("call", CALLS)
async def test_a_broker_that_is_not_there_is_unavailable(call: str) -> None:
    log = KafkaLog(
        {"bootstrap_servers": f"127.0.0.1:{free_port()}", **ENDLESS}, append_timeout_s=HOUR_S
    )
    async with asyncio.timeout(60):
        with pytest.raises(LogUnavailableError) as caught:
            await ask(log, call)
        await log.close()

    assert caught.value.is_definite
    assert caught.value.is_retryable


async def test_a_broker_that_closes_is_passed_over(cluster: OnKafka) -> None:
    async with serving(hang_up) as restarting:
        bootstrap = f"{restarting},{cluster.client['bootstrap_servers']}"
        async with KafkaLog({"bootstrap_servers": bootstrap}) as log:
            await log.require_access([])


async def test_a_setting_that_a_cluster_refuses_is_left_out(cluster: OnKafka) -> None:
    settings = {"cleanup.policy": "compact", "segment.bytes": "1"}
    topic = TopicSpec(unique_topic("managed"), 1, settings=settings)

    (warning,) = await cluster.log.create_topics([topic])

    assert "segment.bytes = 1073741824, configured is 1" in warning


@pytest.mark.parametrize("call", CALLS)
async def test_a_broker_that_never_answers_is_unavailable(call: str) -> None:
    with silent_port() as port:
        client = {"bootstrap_servers": f"127.0.0.1:{port}", "request_timeout_ms": 300}
        log = KafkaLog(client)
        async with asyncio.timeout(60):
            with pytest.raises(LogUnavailableError):
                await ask(log, call)
            await log.close()


@pytest.fixture(scope="module")
def scapegoat(tmp_path_factory):
    with running(new_broker(tmp_path_factory.mktemp("victim"))) as broker:
        yield broker


@pytest.fixture
async def victim(scapegoat: KafkaBroker) -> KafkaBroker:
    """A running broker, to be mistreated."""
    await scapegoat.start()
    return scapegoat


class Writer:
    """Appends for ever and remembers what became of each value."""

    def __init__(self, log: KafkaLog, topic: str) -> None:
        self._log = log
        self._topic = topic
        self.acknowledged: dict[int, bytes] = {}
        self.refused: set[bytes] = set()

    async def run(self) -> None:
        number = 0
        while True:
            batch = [b"%d" % n for n in range(number, number + 3)]
            number += 3
            try:
                offsets = await self._log.append(
                    self._topic, 0, [NewRecord(None, value) for value in batch]
                )
            except LogError as error:
                if error.is_definite:
                    self.refused.update(batch)
                await asyncio.sleep(0)
            else:
                self.acknowledged.update(zip(offsets, batch, strict=True))


async def test_nothing_acknowledged_is_lost_and_nothing_comes_twice(victim: KafkaBroker) -> None:
    """SIGKILL under load, twice; a tail and writers from before go on by themselves."""
    log = KafkaLog({"bootstrap_servers": victim.bootstrap})
    topic = await new_topic(log)
    writer = Writer(log, topic)
    fenced, other = await log.open_writer(unique_topic("writer")), await new_topic(log)
    await fenced.append(other, 0, values("before"))
    tailed: list[LogRecord] = []

    async def follow() -> None:
        async for ranges in log.tail(topic, {0: 0}):
            tailed.extend(r for part in ranges for r in part.records)

    tasks = [asyncio.ensure_future(writer.run()), asyncio.ensure_future(follow())]
    for _ in range(2):
        enough = len(writer.acknowledged) + 300
        await until(lambda: len(writer.acknowledged) > enough, 60, "appends that are acknowledged")  # noqa: B023 - awaited here
        victim.kill()
        await victim.wait_died()
        await asyncio.gather(victim.start(), fenced.append(other, 0, values("meanwhile")))
    await fenced.close()
    last = max(writer.acknowledged) + 30
    await until(lambda: max(writer.acknowledged) > last, 60, "appends after the restart")
    await until(lambda: tailed[-1].offset > last, 60, "the tail after the restart")
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    await log.close()
    found = whole(victim, topic)

    assert found == dict(sorted(found.items()))
    assert writer.acknowledged.items() <= found.items()
    assert len(set(found.values())) == len(found)
    assert not writer.refused & set(found.values())
    assert [(r.offset, r.value) for r in tailed] == list(found.items())[: len(tailed)]


def whole(broker: KafkaBroker, topic: str) -> dict[int, bytes | None]:
    return {at: record.value for at, record in StockKafka(broker.bootstrap).read(topic)[0].items()}


@pytest.fixture
async def topic(victim: KafkaBroker) -> str:
    """Made with more patience than the log under test has."""
    async with KafkaLog({"bootstrap_servers": victim.bootstrap}) as log:
        return await new_topic(log)


async def test_an_append_that_waits_too_long_is_unknown_and_not_sent_later(
    victim: KafkaBroker, topic: str
) -> None:
    log = KafkaLog({"bootstrap_servers": victim.bootstrap, "request_timeout_ms": 2_000})
    await log.append(topic, 0, values("a"))
    victim.kill()
    await victim.wait_died()
    with impatient(log):
        with pytest.raises(OutcomeUnknownError) as caught:
            await log.append(topic, 0, values("b"))
        with pytest.raises(LogUnavailableError):
            await log.append(topic, 0, values("c"))
    await victim.start()

    assert not caught.value.is_definite
    assert await log.append(topic, 0, values("d")) == [1]
    assert whole(victim, topic) == {0: b"a", 1: b"d"}
    await log.close()


async def test_a_frozen_broker_leaves_the_outcome_open(victim: KafkaBroker, topic: str) -> None:
    log = KafkaLog({"bootstrap_servers": victim.bootstrap, "request_timeout_ms": 2_000})
    await log.append(topic, 0, values("a"))
    assert victim.pid is not None
    with paused(victim.pid), impatient(log), pytest.raises(OutcomeUnknownError):
        await log.append(topic, 0, values("b"))

    async def is_appended():
        """The controller fences a broker that was frozen for longer than its session."""
        with contextlib.suppress(LogError):
            return await log.append(topic, 0, values("c"))

    await until(is_appended, 60, "the broker to take records again")

    stored = b"".join(whole(victim, topic).values())
    assert re.fullmatch(b"ab?c+", stored)
    await log.close()


async def test_closing_does_not_wait_for_a_dead_broker(victim: KafkaBroker, topic: str) -> None:
    log = KafkaLog({"bootstrap_servers": victim.bootstrap, **ENDLESS}, append_timeout_s=HOUR_S)
    await log.append(topic, 0, values("a"))
    victim.kill()
    await victim.wait_died()
    appending = asyncio.ensure_future(log.append(topic, 0, values("b")))
    await asyncio.sleep(0)
    async with asyncio.timeout(60):
        await log.close()
        with pytest.raises(LogError):
            await appending


async def test_an_append_to_a_topic_that_nobody_names_ends_when_its_log_is_closed(
    kafka_broker: KafkaBroker,
) -> None:
    """As after a restart, when the broker answers before it has read its topics."""
    log = KafkaLog(
        {"bootstrap_servers": kafka_broker.bootstrap, **ENDLESS}, append_timeout_s=HOUR_S
    )
    topic = unique_topic("unnamed")
    log._limits[topic] = 1 << 20  # so that it is the producer who asks for the topic
    producer = await log._started_producer()
    appending = asyncio.ensure_future(log.append(topic, 0, values("a")))
    await until(lambda: topic in producer.client._topics, 60, "it waits for the topic")

    async with asyncio.timeout(60):
        await log.close()
        with pytest.raises(LogUnavailableError):
            await appending


@pytest.fixture
def patient_sharing(monkeypatch):
    for limit in ("OPEN_S_MAX", "ABORT_S", "STALLED_S"):
        monkeypatch.setattr(f"connectors.kafka.producer.shared_writer.{limit}", 60)


@pytest.mark.usefixtures("patient_sharing")
async def test_a_takeover_fences_a_shared_writer_at_its_own_coordinator(cluster):
    log, topic = cluster.log, unique_topic("takeover")
    await log.create_topics([TopicSpec(topic, 1)])
    takeover_id = f"{topic}-takeovers"
    name = id_beside(takeover_id, f"{topic}-shared-")
    append = Append(topic, 0, [NewRecord(None, b"value")])
    owner = await log.open_writer_of(f"{topic}-0", [(topic, 0)])
    shared = await log.open_shared_writer(name, [], takeover_id)
    await owner.append_all([append])
    await shared.append_for([(owner, append)])

    assert await log.announce_takeover(takeover_id, [name]) == {}
    with pytest.raises(TransactionAbortedError, match="another node took over"):
        await shared.append_for([(owner, append)])

    begun = await log.open_shared_writer(name, [], takeover_id)
    await begun.transactional.begin([(topic, 0)], is_patient=True)
    assert await log.announce_takeover(takeover_id, [name]) == {name: {(topic, 0)}}
    await begun.transactional.end(commit=True)
    for writer in (owner, shared, begun):
        await writer.close()


@pytest.mark.usefixtures("patient_sharing")
async def test_a_shared_transaction_is_fenced_by_the_id_of_each_partition(cluster):
    log, topic = cluster.log, unique_topic("shared")
    await log.create_topics([TopicSpec(topic, 2)])
    tps = [(topic, 0), (topic, 1)]
    owners = [await log.open_writer_of(f"{topic}-{tp[1]}", [tp]) for tp in tps]
    shared = await log.open_shared_writer(f"{topic}-shared", tps)

    def appends(value):
        records = [NewRecord(None, value)]
        return [(owner, Append(*tp, records)) for owner, tp in zip(owners, tps, strict=True)]

    assert await shared.append_for(appends(b"committed")) == [[0], [0]]
    successor = await log.open_writer(f"{topic}-1")
    with pytest.raises(TransactionAbortedError, match="another node took over"):
        await shared.append_for(appends(b"aborted"))

    await owners[0].append(topic, 0, [NewRecord(None, b"alone")])
    for writer in (*owners, shared, successor):
        await writer.close()

    async def is_decided():
        bounds = (await log.partition_offsets(tps)).values()
        return [one.last_stable_offset for one in bounds] == [6, 4]

    await until(is_decided, 8, "the markers, long before the transaction's timeout")
    assert cluster.stock.values(topic, 0) == [b"committed", b"alone"]
    assert cluster.stock.values(topic, 1) == [b"committed"]
