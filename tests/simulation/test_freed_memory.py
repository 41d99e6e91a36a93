"""Ended link sessions give their memory back, although they are reference cycles."""

import asyncio
import gc
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import pytest

from connectors.log import NewRecord, TopicSpec
from streams.links.io.inbound import InboundLink
from streams.state.snapshots.loading import _gc_paused
from tests.harness.simulated.nodes.seams import Timers
from tests.harness.simulated.nodes.world import LEAN, World
from tests.harness.waiting import pause_s
from transport.aio.garbage import (
    CHECK_S,
    GROWTH_BYTES,
    MANY_OBJECTS,
    collect_on_growth,
    is_worth_freezing,
)
from transport.aio.memory import malloc_bytes
from transport.hde.window import WindowReader, WindowWriter

STATE = {"partition_count": 1}


@pytest.fixture
def _without_collector():
    gc.disable()
    yield
    gc.enable()


def instances(kind):
    return [each for each in gc.get_objects() if type(each) is kind]


@pytest.mark.long
@pytest.mark.usefixtures("_without_collector")
async def test_an_ended_link_session_keeps_no_zstd_window(monkeypatch):
    def write_and_note(writer, content):
        used_writers.add(writer)
        return write(writer, content)

    used_writers, write = weakref.WeakSet(), WindowWriter.write
    monkeypatch.setattr(WindowWriter, "write", write_and_note)
    settings = LEAN | {"state": STATE, "mirror": {"enabled": True}}
    async with World(["east", "west"], settings=settings, rare=Timers.BESIDE_STATE) as world:
        await world.start()
        log, counts = world["east"].open_log(), []
        await log.create_topics([TopicSpec("orders", 1)])
        async with world["east"].client() as east, world["west"].client() as west:
            await west.copy("orders", "east")
            for _ in range(3):
                for link in instances(InboundLink):
                    link.end()
                await pause_s(2)
                await log.append("orders", 0, [NewRecord(b"", b"order" * 100)])
                await west.get("vm", token=await east.put("vm", {}))
                await east.get("vm", token=await west.put("vm", {}))
                await pause_s(1)
                counts.append((len(instances(WindowReader)), len(used_writers)))

        assert world["west"].cluster.offsets("east.orders")[0][1] >= 3
        assert counts == counts[:1] * 3


class Session:
    def __init__(self):
        self.itself, self.in_flight = self, bytes(2 * GROWTH_BYTES)


@pytest.mark.skipif(malloc_bytes() is None, reason="needs glibc")
async def test_dead_buffers_cause_a_collection_and_recurring_live_ones_only_one(monkeypatch):
    collect_on_growth(asyncio.get_running_loop())
    for _ in range(2):
        ended = weakref.ref(Session())
        await pause_s(CHECK_S + 1)
        assert ended() is None
    monkeypatch.setattr(gc, "collect", collect := Mock(wraps=gc.collect))

    for _ in range(3):
        in_flight = bytes(2 * GROWTH_BYTES)
        await pause_s(CHECK_S)
        del in_flight
        await pause_s(CHECK_S)
    assert collect.call_count == 1


@pytest.mark.parametrize(("object_count", "freeze_count"), [(10, 0), (MANY_OBJECTS, 1)])
def test_only_a_large_load_freezes_the_open_sessions(monkeypatch, object_count, freeze_count):
    monkeypatch.setattr(gc, "freeze", freeze := Mock())
    with _gc_paused():
        _entities = [[] for _ in range(object_count)]

    assert freeze.call_count == freeze_count


def test_counting_objects_breaks_no_tuple_that_another_thread_builds():
    def build_tuples():
        while not is_done.is_set():
            tuple(number for number in range(1_000))

    is_done = threading.Event()
    _entities = [[] for _ in range(5 * MANY_OBJECTS)]  # the count outlasts a thread's time slice
    with ThreadPoolExecutor() as threads:
        building = threads.submit(build_tuples)
        for _ in range(10):
            is_worth_freezing()
        is_done.set()

    assert building.exception() is None
