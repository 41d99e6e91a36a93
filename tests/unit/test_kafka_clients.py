"""Our subclasses have the corrections, also inside Faust; aiokafka's own classes have none."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import faust
import pytest
from aiokafka import AIOKafkaProducer, TopicPartition, errors
from aiokafka.conn import AIOKafkaConnection
from aiokafka.protocol.metadata import MetadataRequest

import dwcp.faust
from connectors.kafka.broker_connection import Connection
from connectors.kafka.clients import Consumer, Producer
from connectors.kafka.errors import is_refusal, is_too_large
from connectors.kafka.protocol.error_codes import CORRECTED, explain
from streams.worker.faust_driver import PromptTransport

FENCED_LEADER_EPOCH, INVALID_RECORD = 74, 87


@pytest.fixture(autouse=True)
def no_faust_app_yet(monkeypatch):
    table = {code: kind for code, kind in errors.kafka_errors.items() if code not in CORRECTED}
    monkeypatch.setattr(errors, "kafka_errors", table)


@pytest.mark.parametrize(("kind", "creates"), [(Connection, False), (AIOKafkaConnection, True)])
async def test_only_aiokafka_s_question_about_a_topic_creates_it(kind, creates):
    connection = kind("127.0.0.1", 9)
    connection._writer, connection._versions = Mock(), {MetadataRequest.API_KEY: (0, 5)}

    connection.send(MetadataRequest(["orders"]), expect_response=False)

    (request,) = connection._writer.write.call_args.args
    assert request.endswith(b"orders" + bytes([creates]))


@pytest.mark.parametrize(
    ("kind", "opens"),
    [(Producer, Connection), (Consumer, Connection), (AIOKafkaProducer, AIOKafkaConnection)],
)
async def test_a_client_opens_connections_of_its_kind(kind, opens, monkeypatch):
    opened = []

    async def refuse(connection):
        opened.append(type(connection))
        raise ConnectionRefusedError

    monkeypatch.setattr(opens, "connect", refuse)
    owner = kind()
    client = owner._client if kind is Consumer else owner.client
    monkeypatch.setattr(client.cluster, "broker_metadata", lambda _: Mock())
    with pytest.raises(errors.KafkaConnectionError):
        await owner.start()
    assert not await client.ready(0)
    await owner.stop()

    assert opened == [opens, opens]


async def test_a_producer_retries_or_names_error_codes_that_aiokafka_lacks():
    producer = Producer(enable_idempotence=True, retry_backoff_ms=0)
    moved, invalid = (Mock(**{"_builder.size.return_value": 100}) for _ in range(2))
    batches = {TopicPartition("orders", 0): moved, TopicPartition("orders", 1): invalid}
    rows = [(0, FENCED_LEADER_EPOCH, -1), (1, INVALID_RECORD, -1)]
    response = SimpleNamespace(API_VERSION=1, topics=[("orders", rows)])
    sender = producer._sender
    sender.client, sender._message_accumulator = Mock(), Mock()
    sender.client.send = sender.client._maybe_wait_metadata = AsyncMock(return_value=response)
    sender._in_flight, sender._muted_partitions = {0}, set(batches)

    await sender._send_produce_req(0, batches)
    await producer.stop()

    sender._message_accumulator.reenqueue.assert_called_once_with(moved)
    assert is_refusal(invalid.failure.call_args.kwargs["exception"])


def test_an_error_that_aiokafka_raises_itself_has_kafka_s_name():
    error = errors.MessageSizeTooLargeError()

    assert explain(error) == "MESSAGE_TOO_LARGE"
    assert is_too_large(error)


def node_app():
    app = faust.App("node", store="memory://")
    app.transport = PromptTransport(app.conf.broker_consumer, app)
    return app


@pytest.mark.parametrize("build", [node_app, lambda: dwcp.faust.App("service", store="memory://")])
async def test_faust_gets_our_clients_and_error_codes(build):
    app = build()
    thread = app.consumer._thread
    thread.thread_loop.close()  # it never runs
    consumer = thread._create_consumer(asyncio.get_running_loop())
    producer = app.producer._new_producer()
    await consumer.stop()
    await producer.stop()

    assert isinstance(consumer, Consumer)
    assert type(producer) is Producer
    assert consumer._isolation_level == "read_committed"
    assert errors.for_code(FENCED_LEADER_EPOCH).retriable
