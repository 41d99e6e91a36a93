"""A node that was fenced opens a writer again only once its consumer group has confirmed it."""

import asyncio
import itertools

import pytest

from connectors.log import TopicSpec
from connectors.memory import MemoryLog
from schemas.errors import LogUnavailableError, WriterFencedError
from streams import topics
from streams.mirror.positions.records import Position, claim_key
from streams.mirror.positions.slot_contents import PendingWrite
from streams.ownership.assignment import CAPABILITIES, Assignment, Share
from streams.ownership.io.membership import Membership
from streams.state.partitions.manager import writer_name
from tests.harness.partitions import DrivenManager
from tests.harness.position_stores import Writers, lone_store
from tests.harness.simulated.mirror import SLOTS
from tests.harness.simulated.mirror_sessions import ALL_SLOTS
from tests.harness.waiting import pause_s


class Coordinator:
    def __init__(self, *, is_reachable):
        self.is_reachable = is_reachable
        self.heartbeats = 0

    async def confirm(self):
        self.heartbeats += 1
        await pause_s(0.01)
        if not self.is_reachable:
            raise LogUnavailableError("the coordinator is away")

    def assignment(self, share):
        return Assignment(ALL_SLOTS, share, CAPABILITIES, confirm=self.confirm)


def claim_count(pair):
    return sum(r.key == claim_key("east") for r in pair.west.records(topics.MIRROR))


async def trickle(pair, numbers):
    for number in numbers:
        pair.write(str(number))
        await pause_s(0.5)


async def test_an_expelled_node_leaves_the_work_to_its_successor(pair):
    expelled, coordinator = pair.target, Coordinator(is_reachable=False)
    expelled.assign(coordinator.assignment(Share(0, 1, "before")))
    await pair.mirror("first")
    successor = pair.start("west")
    successor.assign(Coordinator(is_reachable=True).assignment(Share(0, 1, "after")))
    pair.link(pair.source, successor)
    await trickle(pair, range(20))
    settled_count = claim_count(pair)

    await trickle(pair, range(20, 120))

    assert claim_count(pair) == settled_count
    assert pair.copied().split() == ["first", *map(str, range(120))]
    assert pair.row(node=successor)["state"] == "up"
    assert pair.row(node=expelled)["cause"] == "WriterFenced"
    assert "confirms that it is still a member: the coordinator is away" in str(pair.row())


@pytest.mark.parametrize("by", ["claim", "transactional id"])
async def test_a_member_resumes_within_two_seconds(pair, by):
    coordinator = Coordinator(is_reachable=True)
    pair.target.assign(coordinator.assignment(Share(0, 1, "1")))
    await pair.mirror("a")
    assert coordinator.heartbeats == 0
    if by == "claim":
        await lone_store(MemoryLog(pair.west), "promoter", "east").claim(0)
    else:
        pair.west.fence("dwcp-west-mirror-east-0")

    pair.write("b")
    await pause_s(2)

    assert pair.copied() == "a b"
    assert coordinator.heartbeats


async def test_a_fence_holds_up_every_slot_and_other_failures_none(pair):
    coordinator, node = (
        Coordinator(is_reachable=False),
        Writers(MemoryLog(pair.west), "x", SLOTS),
    )
    node.assign(coordinator.assignment(None))
    store = node.stores.of("east")
    write = PendingWrite(("t", 0), "t", [], Position(0, "", ""))
    pair.west.create(TopicSpec("t", 1))
    await store.claim(0)
    pair.west.leaderless.add((topics.MIRROR, 0))
    with pytest.raises(LogUnavailableError):
        await store.commit([write])
    pair.west.leaderless.clear()
    await store.claim(0)

    pair.west.fence("dwcp-x-mirror-east-0")
    with pytest.raises(WriterFencedError):
        await store.commit([write])
    epochs = dict(pair.west._epochs)
    for source, number in itertools.product(("east", "south"), ALL_SLOTS):
        with pytest.raises(WriterFencedError, match="consumer group"):
            await node.stores.of(source).claim(number)
    assert pair.west._epochs == epochs

    node.assign(coordinator.assignment(None))
    await node.stores.of("east").claim(0)


async def test_a_heartbeat_from_before_a_fence_does_not_count():
    coordinator = Coordinator(is_reachable=True)
    membership = Membership(coordinator.confirm)
    membership.note_failure(WriterFencedError("first"))
    waiting = asyncio.ensure_future(membership.require())
    await pause_s(0.005)
    membership.note_failure(WriterFencedError("second"))
    await waiting
    await membership.require()
    assert coordinator.heartbeats == 2


async def test_a_state_partition_is_taken_back_only_by_a_member(pair):
    failures = []
    manager = DrivenManager("west", SLOTS, MemoryLog(pair.west), fail=failures.append)
    coordinator = Coordinator(is_reachable=False)
    manager.assign({0}, coordinator.confirm)
    await pause_s(1)
    epoch = pair.west.fence(writer_name("west", 0))
    with pytest.raises(WriterFencedError):
        await manager.get(0).note_origin("east", "id")

    await pause_s(60)
    pair.west.check_epoch(writer_name("west", 0), epoch)
    assert "consumer group" in str(manager.troubles[0])

    coordinator.is_reachable = True
    await pause_s(3)
    assert (manager.announced, manager.troubles, failures) == ({0}, {}, [])
    await manager.close()
