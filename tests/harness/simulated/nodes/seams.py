"""All that is replaced in a simulated node, besides the clocks and sockets of `on_loopback`."""

import asyncio
import contextlib
import enum
import itertools
import random
import time
from collections import defaultdict
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

from aiohttp import web_app
from faust.transport.producer import Producer
from faust.types import AppT
from mode import Service
from mode.signals import BaseSignal

from connectors.cluster_identity import IDENTITY, with_identity
from streams.links.io.stream_count import LinkSteering
from streams.worker.app import AgentMonitor
from streams.worker.faust_driver import PromptTransport
from tests.harness.simulated.nodes.group import Member
from tests.harness.simulated.nodes.process import pausable_processes
from tests.harness.unix_sockets import unix_sockets
from tests.harness.virtual_time import OWNER

RARE_S = 60
_KAFKA_USERS = ("region_node", "fallbacks", "source_check", "modules.consensus", "modules.mirror")
_IN_SETS = (
    "connectors.kafka.producer.writer.KafkaWriter",
    "faust.topics.Topic",
    "mode.utils.queues.ThrowableQueue",
    "streams.links.io.outbound_settings.OutboundSettings",
    "streams.mirror.topics.topic.MirroredTopic",
    "streams.state.partitions.owning.partition.OwnedPartition",
    "streams.state.repair.verifier.Asking",
    "streams.web.server.connection.Connection",
)
_CLOCK_IMPORTS = (
    "aiohttp.connector",
    "faust.sensors.base",
    "faust.sensors.monitor",
    "faust.tables.recovery",
    "faust.transport.consumer",
)


class Timers(enum.Flag):
    """Periodic work that a test may make rare, if it is about something else.

    An idle node spends most of its CPU time on it.
    """

    NONE = 0
    CONSOLE = enum.auto()  # its history of the status
    FAUST = enum.auto()  # empty fetches, and the monitor's rates
    STREAMS = enum.auto()  # a link's samples, and its search for stalled data streams
    STATE = enum.auto()  # time marks, expiry, and the choice of routes without news
    BESIDE_STATE = CONSOLE | FAUST | STREAMS
    ALL = BESIDE_STATE | STATE


@contextlib.contextmanager
def replaced(seed, timers):
    """Enter it within `on_loopback`."""
    random_state = random.getstate()
    with contextlib.ExitStack() as stack:
        for replacement in (*_kafka(), *_clocks(), *_process(), *_chance(seed), *_slower(timers)):
            stack.enter_context(replacement)
        stack.enter_context(unix_sockets())
        stack.callback(web_app._cached_build_middleware.cache_clear)  # it would keep the nodes
        stack.callback(random.setstate, random_state)
        random.seed(seed)
        yield


def _kafka():
    def connect(client, **options):
        identity = with_identity(client)[IDENTITY]
        return OWNER.get().connect(client["bootstrap_servers"], identity, **options)

    for module in _KAFKA_USERS:
        yield patch(f"dwcp.node.{module}.KafkaLog", connect)
    yield patch.object(PromptTransport.Consumer, "Thread", Member)
    yield patch.object(PromptTransport, "Producer", _UnusedProducer)


class _UnusedProducer(Producer):
    """Faust starts one, but a node writes with its own client."""

    def create_threaded_producer(self):
        return None


def _clocks():
    for module in _CLOCK_IMPORTS:
        yield patch(f"{module}.monotonic", time.monotonic)
    yield patch.dict(Service.itertimer.__kwdefaults__, clock=time.monotonic)
    yield patch.object(PromptTransport.Consumer, "sleep", _sleep)


def _sleep(consumer, seconds):
    """Faust's fetcher spins after a crash, and virtual time would stand still."""
    if seconds:
        return Service.sleep(consumer, seconds)
    return asyncio.sleep(0.1 if consumer.crashed else 0)


def _slower(timers):
    if Timers.CONSOLE in timers:
        yield patch("streams.web.console.routes.LOOK_S", RARE_S)
    if Timers.FAUST in timers:
        consumer, getmany = PromptTransport.Consumer, PromptTransport.Consumer.getmany
        yield patch.object(consumer, "getmany", lambda self, **_: getmany(self, RARE_S))
        yield patch.object(AgentMonitor, "itertimer", lambda *_, **__: _every(RARE_S))
    if Timers.STREAMS in timers:
        yield patch("transport.aio.sending.POLL_S", 2)
        yield patch(
            "dwcp.node.link_ends.LinkSteering", partial(LinkSteering, every_ns=RARE_S * 10**9)
        )
    if Timers.STATE in timers:
        yield patch.multiple("streams.state.agents", EXPIRY_S=RARE_S, MARK_MS=RARE_S * 1_000)
        yield patch("streams.state.gossip.exchange.REFRESH_S", 5)


async def _every(seconds):
    while True:
        yield await asyncio.sleep(seconds)


def _process():
    """Nodes share their heap and their event loop with the test, so they may tune neither."""
    idle_collector = dict.fromkeys(("isenabled", "disable", "enable", "freeze"), bool)
    yield patch("faust.utils.venusian.attach", lambda *_, **__: None)  # it keeps apps for ever
    yield pausable_processes()
    yield patch("aiohttp.web_fileresponse.NOSENDFILE", new=True)  # sockets have no real descriptor
    yield patch("streams.state.snapshots.loading.gc", SimpleNamespace(**idle_collector))
    yield patch("dwcp.node.heap.Heap.run", lambda _: asyncio.sleep(0))
    yield patch("dwcp.node.region_node.guard_tasks", contextlib.nullcontext)
    memory = {"used_bytes": 1 << 27, "budget_bytes": None, "source": "", "error": ""}
    yield patch("dwcp.node.region_node.memory_json", lambda _: memory)


def _chance(seed):
    """Let the seed decide random bytes, and keep addresses from deciding the order of sets."""
    random_bytes = random.Random(seed).randbytes
    yield patch("os.urandom", random_bytes)
    yield patch("random._urandom", random_bytes)
    yield patch("connectors.memory.cluster._CLUSTER_NUMBERS", itertools.count(1_000_000))
    numbered = {}  # it also keeps each object, so that no other gets its address

    def number_of(instance):
        return numbered.setdefault(id(instance), (len(numbered), instance))[0]

    for name in _IN_SETS:
        yield patch(f"{name}.__hash__", number_of)
    yield patch("mode.signals.set", _OrderedSet, create=True)
    for signal in (member for member in vars(AppT).values() if isinstance(member, BaseSignal)):
        yield patch.object(signal, "_filter_receivers", defaultdict(_OrderedSet))


class _OrderedSet(dict):
    add = dict.setdefault

    def update(self, members):
        super().update(dict.fromkeys(members))
