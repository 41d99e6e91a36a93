"""Faults between a client and a real broker: every append stands there once, or we say otherwise.

Also the library's example: what is tested comes by the link, what checks passes it by.
"""

import asyncio
import contextlib
import random
import socket
import struct
from collections.abc import AsyncIterator
from typing import Any

import pytest

from connectors.kafka.broker_connection import Connection
from connectors.kafka.log import KafkaLog
from connectors.kafka.protocol.fetch import Fetch
from connectors.log import NewRecord
from schemas.errors import LogUnavailableError, OutcomeUnknownError
from tests.harness.clusters import impatient, new_topic
from tests.harness.faults.api_versions import EVERYTHING, changed
from tests.harness.faults.broker import FrontedBroker
from tests.harness.faults.signals import paused
from tests.harness.regions import running
from tests.harness.stock import StockKafka
from tests.harness.waiting import until

REQUEST_MS = 2_000
DATA = random.Random(1).randbytes(100_000)  # no codec makes it smaller


@pytest.fixture(scope="module")
def fronted(tmp_path_factory):
    with running(FrontedBroker(tmp_path_factory.mktemp("fronted"))) as broker:
        yield broker


@pytest.fixture
async def log(fronted: FrontedBroker) -> AsyncIterator[KafkaLog]:
    """A log that comes by the link; its time-out is short, because tests wait for it."""
    one = KafkaLog({"bootstrap_servers": fronted.bootstrap, "request_timeout_ms": REQUEST_MS})
    yield one
    fronted.proxy.heal()
    fronted.proxy.swallow_no_more()
    await one.close()


def stored(fronted, topic):
    return StockKafka(fronted.direct_bootstrap).values(topic)


def send_and_receive(connection, request):
    connection.sendall(struct.pack(">i", len(request)) + request)
    connection.recv(1)


async def topic_in(fronted):
    """Create it past the proxy, and with more patience than the log under test has."""
    async with KafkaLog({"bootstrap_servers": fronted.direct_bootstrap}) as log:
        return await new_topic(log)


async def test_clients_stay_behind_the_link(fronted: FrontedBroker, log: KafkaLog) -> None:
    topic = await topic_in(fronted)
    before = fronted.proxy.forward_bytes
    await log.append(topic, 0, [NewRecord(None, DATA)])

    assert fronted.proxy.forward_bytes - before > len(DATA)


def test_a_request_that_was_not_announced_fails_the_test(fronted: FrontedBroker) -> None:
    # A stock client may reconnect at any time, and would then keep to the cap.
    metadata_v5 = struct.pack(">hhihi?", 3, 5, 1, -1, 0, 0)
    with (
        pytest.raises(AssertionError, match=r"not announced: .*METADATA"),
        fronted.proxy.capped(changed(EVERYTHING, METADATA=4)),
        socket.create_connection(fronted.bootstrap.split(":"), timeout=60) as connection,
    ):
        send_and_receive(connection, metadata_v5)


async def test_a_swallowed_answer_leaves_one_record(fronted: FrontedBroker, log: KafkaLog) -> None:
    topic = await topic_in(fronted)
    await log.append(topic, 0, [NewRecord(None, b"first")])
    fronted.proxy.swallow("backward")
    appending = asyncio.ensure_future(log.append(topic, 0, [NewRecord(None, b"second")]))
    await until(lambda: fronted.proxy.swallowed_bytes > 0, 60, "the answer to be swallowed")
    assert stored(fronted, topic) == [b"first", b"second"]
    assert not appending.done()
    fronted.proxy.swallow_no_more()

    assert await appending == [1]
    assert stored(fronted, topic) == [b"first", b"second"]


@pytest.mark.parametrize("direction", ["forward", "backward"])
async def test_a_reset_in_mid_frame_leaves_one_record(
    fronted: FrontedBroker, log: KafkaLog, direction: str
) -> None:
    topic = await topic_in(fronted)
    await log.append(topic, 0, [NewRecord(None, b"first")])
    if direction == "forward":
        fronted.proxy.reset_after(1_000, "forward")
    else:
        fronted.proxy.reset_after(10, "backward")

    assert await log.append(topic, 0, [NewRecord(None, DATA)]) == [1]
    assert not fronted.proxy.is_armed, "the reset came"
    assert stored(fronted, topic) == [b"first", DATA]


@pytest.mark.parametrize("direction", ["forward", "backward", "both"])
async def test_a_cut_is_waited_for(fronted: FrontedBroker, log: KafkaLog, direction: str) -> None:
    topic = await topic_in(fronted)
    await log.append(topic, 0, [NewRecord(None, b"first")])
    fronted.proxy.cut(direction)  # type: ignore[arg-type] # pytest's parameters are text
    appending = asyncio.ensure_future(log.append(topic, 0, [NewRecord(None, b"second")]))
    await until(lambda: fronted.proxy.queued_bytes > 0, 60, "bytes to be stuck")
    assert not appending.done()
    fronted.proxy.heal()

    assert await appending == [1]
    assert stored(fronted, topic) == [b"first", b"second"]


async def test_half_open_connections_are_given_up(fronted: FrontedBroker, log: KafkaLog) -> None:
    topic = await topic_in(fronted)
    await log.append(topic, 0, [NewRecord(None, b"first")])
    assert fronted.proxy.half_open(gone="target") > 0

    assert await log.append(topic, 0, [NewRecord(None, b"second")]) == [1]
    assert stored(fronted, topic) == [b"first", b"second"]


async def test_a_paused_broker_is_waited_for(fronted: FrontedBroker, log: KafkaLog) -> None:
    topic = await topic_in(fronted)
    await log.append(topic, 0, [NewRecord(None, b"first")])
    assert fronted.broker.pid is not None
    before = fronted.proxy.forward_bytes
    with paused(fronted.broker.pid):
        appending = asyncio.ensure_future(log.append(topic, 0, [NewRecord(None, b"second")]))
        await until(lambda: fronted.proxy.forward_bytes > before, 60, "the request to be sent")
        assert not appending.done()

    assert await appending == [1]
    assert stored(fronted, topic) == [b"first", b"second"]


async def test_an_outcome_that_is_never_told_is_unknown_and_not_sent_later(
    fronted: FrontedBroker,
) -> None:
    client = {"bootstrap_servers": fronted.bootstrap, "request_timeout_ms": REQUEST_MS}
    log = KafkaLog(client)
    topic = await topic_in(fronted)
    await log.append(topic, 0, [NewRecord(None, b"first")])
    fronted.proxy.cut("forward")
    with impatient(log), pytest.raises(OutcomeUnknownError):
        await log.append(topic, 0, [NewRecord(None, b"lost on the way")])
    fronted.proxy.reset()
    fronted.proxy.heal()

    assert await log.append(topic, 0, [NewRecord(None, b"third")]) == [1]
    assert stored(fronted, topic) == [b"first", b"third"]
    await log.close()


async def test_a_fetcher_that_ends_by_itself_ends_the_tail(
    fronted: FrontedBroker, log: KafkaLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    topic = await topic_in(fronted)
    await log.append(topic, 0, [NewRecord(None, b"first")])
    send, is_broken = Connection.send, False

    def break_fetches(self: Connection, request: Any, **rest: bool) -> Any:
        if is_broken and isinstance(request, Fetch):
            raise ValueError("what the reader does not expect")
        return send(self, request, **rest)

    monkeypatch.setattr(Connection, "send", break_fetches)
    async with contextlib.aclosing(log.tail(topic, {0: 0})) as tail:
        await anext(tail)
        is_broken = True
        with pytest.raises(LogUnavailableError, match="fetcher has ended"):
            await asyncio.wait_for(anext(tail), 60)
