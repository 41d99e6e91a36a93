"""A link uses what works: it replaces what a proxy has lost, and returns to the better path."""

import asyncio
import math
import time
from functools import partial
from unittest.mock import patch

import pytest

from streams import topics
from streams.mirror.routes.tunnel import SERVICE as MIRROR
from streams.service_logs.io.regions import TRANSFER, WATCH
from streams.state.gossip.receiving.replica_writer import ReplicaWriter
from tests.harness.simulated.nodes.proxy import Proxy
from tests.harness.simulated.nodes.world import LEAN, Timers, World
from tests.harness.waiting import pause_s
from transport.messages import REQUIRED
from transport.session import events

STALL_S_MAX = 5
SMALL, LARGE = 10, 100_000


@pytest.fixture
async def world():
    settings = LEAN | {"state": {"partition_count": 1}, "link": {"probe_mib_per_day": 0}}
    rare = Timers.CONSOLE | Timers.FAUST
    async with World(["east", "west"], settings=settings, rare=rare) as world:
        yield world


@pytest.fixture(params=["compiled", "python"])
def _either_build(request):
    """Let nodes also speak with no more than the required capabilities."""
    in_python = partial(frozenset, REQUIRED)
    announced = events.supported_capabilities if request.param == "compiled" else in_python
    with patch.object(events, "supported_capabilities", announced):
        yield


def sessions(world):
    return world["east"].node.module("links").senders.links["west"].sessions


def data_streams(world):
    streams = sessions(world)[0].keeper.streams.streams
    return [streams[number].connection for number in sorted(streams)]


def logged(world, event):
    east = world["east"].node
    return sum(node is east and entry["event"] == event for _, node, entry in world.events)


def problems(world):
    return {row["kind"] for row in world["east"].node.product.verdict()["problems"]}


async def start(world, stream_count=1, **link):
    counts = {"data_streams_min": stream_count, "data_streams_max": stream_count}
    world["east"].configure(link=counts | link)
    await world.start()
    await crossing_s(world)
    await pause_s(2)


async def write(world, size_bytes):
    entity = world.dice.randbytes(4).hex()
    document = {"noise": world.dice.randbytes(size_bytes).hex()}
    await world["east"].node.post("/state", {"changes": [{"entity": entity, "document": document}]})


async def crossing_s(world, size_bytes=SMALL):
    """Write in east, and return how long west takes to have it."""

    def offset(region):
        return world[region].node.manager.active[0].state.vector.get("east", 0)

    began_s = time.monotonic()
    await write(world, size_bytes)
    _, end = world["east"].cluster.offsets(topics.STATE)[0]
    await world.until(lambda: offset("west") >= end, 60, "change in west")
    return time.monotonic() - began_s


@pytest.mark.long_except("python-1-1", "python-4-1", "python-4-4")
@pytest.mark.usefixtures("_either_build")
@pytest.mark.parametrize(("stream_count", "lost_count"), [(1, 1), (4, 1), (4, 4)])
async def test_lost_streams_are_replaced_within_their_session(world, stream_count, lost_count):
    proxy = Proxy(world["west"])
    await start(world, stream_count)

    for size_bytes in (SMALL, LARGE):
        lost = set(data_streams(world)[:lost_count])
        for connection in lost:
            proxy.lose(connection)
        assert await crossing_s(world, size_bytes) < STALL_S_MAX
        await world.until(lambda lost=lost: lost.isdisjoint(data_streams(world)), 6, "replacement")
        assert await crossing_s(world, LARGE) < 0.5

    await world.until(lambda: len(data_streams(world)) == stream_count, 1, "former count")
    assert logged(world, "link.up") == 1


@pytest.mark.long
@pytest.mark.parametrize(
    ("delay_ms", "doomed_count", "pacing_mbit_s"), [(25, 1, 0), (250, 0, 0), (25, 0, 1)]
)
async def test_each_loss_costs_little_also_on_a_long_path_or_under_a_rate_limit(
    world, delay_ms, doomed_count, pacing_mbit_s
):
    proxy = Proxy(world["west"], delay_ms)
    await start(world, pacing_mbit_s=pacing_mbit_s)

    proxy.doomed_count = doomed_count
    proxy.lose(*data_streams(world))

    assert await crossing_s(world, LARGE) < STALL_S_MAX + 2 * doomed_count


@pytest.mark.long
async def test_without_any_data_stream_small_changes_pass_and_a_stall_is_shown(world):
    proxy = Proxy(world["west"])
    await start(world)
    proxy.doomed_count = math.inf
    proxy.lose(*data_streams(world))

    for _ in range(10):
        assert await crossing_s(world) < STALL_S_MAX
    await write(world, LARGE)
    await world.until(lambda: "link_stalled" in problems(world), 12, "problem")
    for _ in range(20):
        await pause_s(1)
        assert "link_stalled" in problems(world)
    assert len(proxy.connections) < 12

    proxy.doomed_count = 0
    assert await crossing_s(world) < 20
    await world.until(lambda: "link_stalled" not in problems(world), 2, "end of the problem")


async def test_streams_that_the_peer_still_counts_do_not_keep_new_ones_out(world):
    proxy = Proxy(world["west"])
    await start(world, 16)

    for _ in range(2):
        for connection in data_streams(world):
            proxy.lose(connection)
        assert await crossing_s(world, LARGE) < STALL_S_MAX
        await pause_s(3)


@pytest.mark.long_except("True-False")
@pytest.mark.parametrize(("forward", "backward"), [(True, False), (False, True), (True, True)])
async def test_a_lost_control_connection_is_replaced_while_state_goes_on(world, forward, backward):
    proxy = Proxy(world["west"])
    await start(world)
    lost_s = time.monotonic()

    proxy.lose(sessions(world)[0]._control._socket, forward=forward, backward=backward)

    while logged(world, "link.up") == 1:
        assert time.monotonic() - lost_s < 7
        assert await crossing_s(world) < 1
        await pause_s(0.3)


@pytest.mark.long_except("1-*", "16-8000-27")
@pytest.mark.parametrize(
    ("stream_count", "bytes_per_s", "busy_s"),
    [(1, 6_000, 14), (4, 16_000, 14), (16, 8_000, 27), (16, 32_000, 14)],
)
async def test_a_thin_link_behind_a_proxy_is_not_taken_for_lost(
    world, stream_count, bytes_per_s, busy_s
):
    proxy = Proxy(world["west"])
    await start(world, stream_count)
    proxy.bytes_per_s = bytes_per_s
    dial_count = len(proxy.connections)

    await crossing_s(world, busy_s * bytes_per_s)
    await pause_s(1)  # for the last reports, and what the sender concludes from them

    counters = sessions(world)[0].keeper.streams.scheduler.counters
    assert sum(counters.again.values()) < 0.25 * sum(counters.reported.values())
    assert len(proxy.connections) - dial_count <= 3
    assert (logged(world, "link.up"), logged(world, "stream.lost")) == (1, 0)


async def test_a_path_that_pauses_causes_no_dial(world):
    proxy = Proxy(world["west"])
    await start(world)
    dial_count = len(proxy.connections)

    proxy.cut()
    await write(world, LARGE)
    await pause_s(3.5)
    proxy.heal()
    await crossing_s(world)

    assert len(proxy.connections) == dial_count


@pytest.mark.long
async def test_a_receiver_that_waits_for_kafka_causes_no_copy_and_no_dial(world):
    proxy = Proxy(world["west"])
    await start(world)
    dial_count = len(proxy.connections)

    with patch.object(ReplicaWriter, "append_some", delayed(ReplicaWriter.append_some, 6)):
        assert await crossing_s(world, LARGE) > STALL_S_MAX

    assert len(proxy.connections) == dial_count
    assert not any(sessions(world)[0].keeper.streams.scheduler.counters.again.values())


def delayed(method, delay_s):
    async def call(*arguments):
        await pause_s(delay_s)
        return await method(*arguments)

    return call


async def session_takes(world, proxy, within_s):
    def is_there():
        return [session.status.address for session in sessions(world)] == [proxy.address]

    return await world.until(is_there, within_s, f"session at {proxy.address}")


@pytest.mark.long_except("python")
@pytest.mark.usefixtures("_either_build")
async def test_traffic_returns_to_the_better_path_and_a_backlog_takes_both(world):
    backup, main = Proxy(world["west"], 300), Proxy(world["west"], 10)
    await start(world)
    await session_takes(world, main, 8)
    main.cut()
    await session_takes(world, backup, 8)

    main.heal()

    await session_takes(world, main, 10)
    await world.until(lambda: len(data_streams(world)) == 2, 5, "stream on the backup")
    backup.taken_bytes = 0
    for _ in range(20):
        assert await crossing_s(world, 1_000) < 0.25
    assert backup.taken_bytes < 500
    main.bytes_per_s = 500_000
    for _ in range(3):
        await write(world, 4 * LARGE)
    await crossing_s(world)
    assert backup.taken_bytes > LARGE / 4


@pytest.mark.long
async def test_a_session_stays_on_a_path_that_is_nearly_as_good(world):
    first, second = Proxy(world["west"], 100), Proxy(world["west"], 80)
    second.cut()
    await start(world)
    second.heal()

    await pause_s(20)

    await session_takes(world, first, 0)
    assert logged(world, "link.up") == 1
    assert len(second.connections) < 10


async def test_during_a_move_only_state_changes_to_the_better_path(world):
    backup, main = Proxy(world["west"], 300), Proxy(world["west"], 10)
    main.cut()
    await start(world)

    with patch("streams.links.channel.Channel.needs_session", return_value=True):
        main.heal()
        await pause_s(8)
        await session_takes(world, backup, 0)
        assert await crossing_s(world) < 0.25

    await session_takes(world, main, 12)


async def start_on(world, first, second):
    second.cut()
    await start(world)
    second.heal()
    await world.until(lambda: len(data_streams(world)) == 2, 8, "stream on each path")
    await session_takes(world, first, 0)


@pytest.mark.parametrize(("doomed_count", "bytes_per_s"), [(math.inf, None), (0, 8_000)])
async def test_a_nearer_path_has_to_carry_data_too(world, doomed_count, bytes_per_s):
    main, nearer = Proxy(world["west"], 100), Proxy(world["west"], 5)
    await start_on(world, main, nearer)
    nearer.doomed_count, nearer.bytes_per_s = doomed_count, bytes_per_s

    await pause_s(8)

    assert logged(world, "path.better") == 0
    assert await crossing_s(world, 3_000) < 0.3


@pytest.mark.long
async def test_state_leaves_the_nearest_path_while_that_is_too_thin(world):
    thin, wide = Proxy(world["west"], 5), Proxy(world["west"], 50)
    await start_on(world, thin, wide)
    thin.bytes_per_s = 8_000

    crossings = []
    for _ in range(40):
        crossings.append(asyncio.ensure_future(crossing_s(world, 4_000)))
        await pause_s(0.25)

    assert max(await asyncio.gather(*crossings)) < 2.5


@pytest.mark.long
async def test_a_lost_control_connection_is_noticed_when_only_copies_arrive(world):
    main, backup = Proxy(world["west"], 10), Proxy(world["west"], 50)
    await start_on(world, main, backup)
    lost_s = time.monotonic()

    for connection in main.connections:
        main.lose(connection, backward=False)

    while logged(world, "link.up") == 1:
        assert time.monotonic() - lost_s < 10
        await crossing_s(world)


@pytest.mark.long
async def test_a_change_of_path_waits_for_a_request_but_not_for_standing_tunnels(world):
    backup, main = Proxy(world["west"], 300), Proxy(world["west"], 10)
    await start_on(world, backup, main)
    tunnels = {}
    for service in (MIRROR, WATCH, TRANSFER):
        world["east"].node.membership.tunnels.services[service] = lambda tunnel: tunnel.receive()
        tunnels[service] = world["west"].node.membership.tunnels.open("east", service)

    await pause_s(6)
    await session_takes(world, backup, 0)
    tunnels[TRANSFER].close()

    await session_takes(world, main, 12)
