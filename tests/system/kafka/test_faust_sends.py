"""What a Faust app sends with `topic.send` is stored once, and no fault stops later sends."""

import asyncio
import contextlib
import math
import os

import pytest
from aiokafka.errors import MessageSizeTooLargeError

from dwcp.faust import App
from tests.harness.faults.broker import FrontedBroker
from tests.harness.faults.kafka_proxy import Action, Api
from tests.harness.kafka import unique_topic
from tests.harness.regions import running
from tests.harness.servers import on_server_loop
from tests.harness.stock import StockKafka
from tests.harness.waiting import pause_s, until

SMALL = {"max.message.bytes": "2000"}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with running(FrontedBroker(tmp_path_factory.mktemp("proxied"))) as broker:
        yield broker


class Sender:
    """An app that only produces, to a topic of its own."""

    def __init__(self, site, folder, **settings):
        self.site, self.name = site, unique_topic("sender")
        broker = f"kafka://{site.lasting_bootstrap}"
        self.app = App(self.name, broker=broker, datadir=folder, web_enabled=False, **settings)
        self.app.finalize()
        self.app.producer_only = True
        self.topic = self.app.topic(self.name, value_serializer="raw")

    @property
    def kafka(self):
        return StockKafka(self.site.direct_bootstrap)  # an old client would miss a restart

    async def send(self, *numbers):
        for number in numbers:
            await (await self.topic.send(value=b"%d" % number))

    def stored(self):
        return [*map(int, self.kafka.values(self.name))]


@pytest.fixture
async def start(site, tmp_path):
    async def started(**settings):
        sender = Sender(site, tmp_path, **settings)
        sender.kafka.create(sender.name, settings=SMALL)
        stack.push_async_callback(sender.app.stop)
        await sender.app.start()
        return sender

    async with contextlib.AsyncExitStack() as stack:
        yield started


@pytest.mark.parametrize("action", [Action.CUT_RESPONSE, Action.CUT], ids=["answer", "request"])
async def test_a_broken_connection_stores_nothing_twice(site, start, action):
    sender = await start()

    for number in range(0, 15, 3):
        with site.proxy.fault(Api.PRODUCE, action, sender.name) as fault:
            await asyncio.gather(*map(sender.send, range(number, number + 3)))
        assert fault.hits

    assert sorted(sender.stored()) == [*range(15)]


async def test_the_first_send_outlasts_broken_connections(site, start):
    with site.proxy.fault(Api.INIT_PRODUCER_ID, Action.CUT, times=3) as fault:
        sender = await start()
        assert not fault.hits  # Kafka refuses that request to an app that may only read
        await sender.send(0, 1)

    assert (fault.hits, sender.stored()) == (3, [0, 1])


async def test_sends_go_on_after_a_refused_record(site, start):
    sender = await start()
    await sender.send(0)

    with pytest.raises(MessageSizeTooLargeError):
        await (await sender.topic.send(value=os.urandom(5_000)))
    await sender.send(1)
    with site.proxy.fault(Api.PRODUCE, Action.CUT_RESPONSE, sender.name):
        await sender.send(2)

    assert sender.stored() == [0, 1, 2]


async def test_sends_go_on_in_a_recreated_topic(start):
    sender = await start()
    await sender.send(0, 1)

    sender.kafka.delete(sender.name)
    sender.kafka.create(sender.name)
    await sender.send(2, 3)

    assert sender.stored() == [2, 3]


async def test_sends_go_on_after_a_broker_s_death(site, start):
    """It dies between storing one record and answering, and loses the end of another topic."""
    unanswered, shortened = await start(), await start()
    await shortened.send(0, 1)
    await unanswered.send(0)

    site.proxy.swallow()
    sending = asyncio.ensure_future(unanswered.send(1, 2))
    await until(lambda: asyncio.to_thread(lambda: 1 in unanswered.stored()), 30, "the record")
    site.broker.kill()
    await on_server_loop(site.stop())
    site.lose_last_batch(shortened.name)
    await on_server_loop(site.start())
    await asyncio.gather(sending, shortened.send(2, 3))

    assert (unanswered.stored(), shortened.stored()) == ([0, 1, 2], [0, 2, 3])


@pytest.mark.parametrize("acks", [0, 1])
async def test_an_app_may_ask_for_fewer_acknowledgements(start, acks):
    sender = await start(producer_acks=acks)

    await sender.send(0)

    await until(lambda: sender.stored() == [0], 30, "the record")


async def test_faust_s_own_transactions_keep_their_producer(start):
    sender = await start(processing_guarantee="exactly_once")
    producer, name = sender.app.producer, sender.name

    await producer.begin_transaction(name)
    await producer.send_and_wait(name, None, b"0", 0, None, None, transactional_id=name)
    await producer.commit_transaction(name)

    await until(lambda: sender.stored() == [0], 30, "the commit")


@pytest.mark.long
async def test_an_app_with_a_table_outlasts_an_outage_during_its_recovery(site, tmp_path):
    timeouts = {"broker_request_timeout": 7, "broker_session_timeout": 6}
    sender = Sender(site, tmp_path, broker_heartbeat_interval=1, topic_partitions=1, **timeouts)
    app, counted = sender.app, []
    app.producer_only = False
    counts = app.Table("counts", default=int)

    @app.agent(sender.topic)
    async def count(values):
        async for value in values:
            counts["all"] += 1
            counted.append(value)

    sender.kafka.create(sender.name)
    sender.kafka.write(sender.name, [b"1"])
    outage = (Api.LIST_OFFSETS, Action.DROP, "counts-changelog")
    with site.proxy.fault(*outage, times=math.inf) as silence:
        starting = asyncio.ensure_future(app.start())
        await until(lambda: silence.hits, 60, "the recovery")
        await pause_s(3 * timeouts["broker_request_timeout"])
    try:
        await until(lambda: counted or app.crashed, 60, "the record")
        assert counted == [b"1"]
    finally:
        await app.stop()
        await asyncio.gather(starting, return_exceptions=True)
