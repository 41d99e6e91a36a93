"""How long users of each feature wait when a region loses one machine."""

import contextlib

import pytest

from tests.harness.simulated.nodes.seams import Timers
from tests.harness.simulated.nodes.world import OFF, World
from tests.harness.simulated.together.waits import Waits
from tests.harness.waiting import pause_s

MARGIN_S = 5
SESSION_TIMEOUT_S = 6
ELECTION_S = 12  # until Kafka has replaced a dead broker, and a stock transaction succeeds
SETTINGS = {
    "state": {"partition_count": 2},
    "forecast": OFF,
    "placement": OFF,
}


@pytest.fixture
async def east():
    async with World(["east", "west"], settings=SETTINGS, rare=Timers.BESIDE_STATE) as world:
        world["east"].node_count = 2
        world["east"].kafka.use_protocol()
        await world.start()
        await pause_s(2)
        yield world["east"]


@contextlib.asynccontextmanager
async def waiting_at_most(bound_s, east):
    async with Waits(east, east.world["west"]) as waits:
        await pause_s(2)
        yield waits
        await pause_s(3)
        await waits.finish()
        assert {kind: s for kind, s in waits.longest_s.items() if s > bound_s} == {}
        assert not waits.expired
        assert not [lock for lock in waits.locks if lock.lost.is_set()]


@pytest.mark.long
@pytest.mark.parametrize("slot", [0, 1])
async def test_a_node_stops_and_joins(east, slot):
    async with waiting_at_most(MARGIN_S, east):
        await east.slots[slot].stop()
        await pause_s(4)
        await east.start()


@pytest.mark.long_except("pause-1")
@pytest.mark.parametrize("slot", [0, 1])
@pytest.mark.parametrize("fault", ["kill", "pause", "unplug"])
async def test_a_node_is_lost(east, fault, slot):
    async with waiting_at_most(SESSION_TIMEOUT_S + MARGIN_S, east):
        getattr(east.slots[slot], fault)()
        await pause_s(SESSION_TIMEOUT_S + MARGIN_S)


@pytest.mark.long
@pytest.mark.parametrize("parity", [0, 1])
async def test_a_broker_is_lost(east, parity):
    cluster = east.cluster
    async with waiting_at_most(ELECTION_S + MARGIN_S, east) as waits:
        for topic in cluster.topics():
            numbers = range(parity, len(cluster.offsets(topic)), 2)
            cluster.leaderless |= {(topic, number) for number in numbers}
        east.kafka.broker.break_count += 1
        await pause_s(ELECTION_S)
        cluster.leaderless.clear()
        cluster.appended.set()
    assert waits.longest_s["read"] < 1
