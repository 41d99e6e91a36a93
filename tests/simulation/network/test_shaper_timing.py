"""The proxy that plays the wide-area link keeps to its delay and its rate."""

import time

import pytest

from tests.harness.faults.proxied import MIB, World, a_world, echo
from tests.harness.waiting import until


@pytest.fixture
async def world():
    async with a_world() as world:
        yield world


async def test_a_round_trip_takes_twice_the_delay(world):
    _, port = await world.link(await world.serve(echo), delay_ms=25)
    reader, writer = await world.connect(port)
    start_s = time.monotonic()
    writer.write(b"x")
    await reader.readexactly(1)

    assert 0.050 <= time.monotonic() - start_s < 0.055


async def measured_rate(world, delay_ms, rate_bytes_per_s, sizes):
    arrivals = []

    async def swallow(reader, _):
        while data := await reader.read(MIB):
            arrivals.append((time.monotonic(), len(data)))

    _, port = await world.link(await world.serve(swallow), delay_ms, rate_bytes_per_s)
    for size in sizes:
        _, writer = await world.connect(port)
        writer.write(bytes(size))
    await until(lambda: sum(count for _, count in arrivals) == sum(sizes), 30, "all bytes")
    (first_s, first_bytes), (last_s, _) = arrivals[0], arrivals[-1]
    return (sum(sizes) - first_bytes) / (last_s - first_s)


async def test_the_rate_is_shared_by_all_connections(world):
    assert await measured_rate(world, 5, 4e6, [MIB, MIB]) == pytest.approx(4e6, rel=0.05)


async def test_a_long_link_is_kept_full(world):
    """It takes more when there is room behind what is in flight, not when it is half empty."""
    assert await measured_rate(world, 250, 10e6, [8 * MIB]) == pytest.approx(10e6, rel=0.05)


async def test_a_cut_stops_what_is_on_its_way(world: World) -> None:
    link, port = await world.link(await world.serve(echo), delay_ms=200)
    reader, writer = await world.connect(port)
    writer.write(b"x")
    await until(lambda: link.queued_bytes == 1, 10, "the proxy to have read it")
    link.cut()
    for _ in range(5):  # 300 ms
        await world.a_while()
    assert link.forward_bytes == 0

    start_s = time.monotonic()
    link.heal()
    assert await reader.readexactly(1) == b"x"
    assert time.monotonic() - start_s >= 0.400, "after the cut it makes its way once more"


async def test_reset_drops_what_is_queued_both_ways(world: World) -> None:
    link, port = await world.link(await world.serve(echo), delay_ms=50, rate_bytes_per_s=2e6)
    _, writer = await world.connect(port)
    writer.write(bytes(MIB))
    await until(lambda: link._backward.queued_bytes > 0, 10, "an answer on its way")
    link.reset()

    assert link.queued_bytes == 0
