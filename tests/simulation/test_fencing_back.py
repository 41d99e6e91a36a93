"""A node that was fenced opens a writer again only once its consumer group has confirmed it."""

import asyncio
import itertools
from unittest.mock import create_autospec

import pytest

from connectors.log import TopicSpec
from connectors.memory import MemoryLog
from schemas.errors import LogUnavailableError, WriterFencedError
from streams import topics
from streams.mirror.positions.records import Position, claim_key
from streams.mirror.positions.slot_contents import PendingWrite
from streams.ownership.assignment import CAPABILITIES, Assignment
from streams.ownership.io.membership import GroupMembership
from streams.state.partitions.owning.manager import writer_name
from tests.harness.partitions import DrivenManager
from tests.harness.position_stores import Writers, lone_store
from tests.harness.simulated.mirror_clusters import SLOTS, Cluster
from tests.harness.simulated.mirror_sessions import ALL_SLOTS
from tests.harness.simulated.mirror_world import node_of
from tests.harness.simulated.nodes.group import Member
from tests.harness.waiting import pause_s


class Coordinator:
    """For tests of one component, which has no group."""

    def __init__(self, *, is_reachable):
        self.is_reachable = is_reachable
        self.heartbeats = 0

    async def confirm(self):
        self.heartbeats += 1
        await pause_s(0.01)
        if not self.is_reachable:
            raise LogUnavailableError("the coordinator is away")

    def assignment(self):
        return Assignment(ALL_SLOTS, None, CAPABILITIES, confirm=self.confirm)


async def hide_coordinator(call):
    if call.name.startswith("group."):
        raise LogUnavailableError("the coordinator is away")


def claim_count(regions):
    return sum(r.key == claim_key("east") for r in regions.west.records(topics.MIRROR))


async def trickle(regions, numbers):
    for number in numbers:
        regions.write(str(number))
        await pause_s(0.5)


@pytest.mark.long
async def test_an_expelled_node_leaves_the_work_to_its_successor(regions):
    await regions.mirror("first")
    expelled = regions.target
    node = node_of(expelled)
    node.on_call = hide_coordinator
    node.group.expel(node)
    successor = regions.start("west")
    regions.link(regions.source, successor)
    await trickle(regions, range(20))
    settled_count = claim_count(regions)

    await trickle(regions, range(20, 120))

    assert claim_count(regions) == settled_count
    assert regions.copied().split() == ["first", *map(str, range(120))]
    assert regions.row(node=successor)["state"] == "up"
    assert regions.row(node=expelled)["cause"] == "WriterFenced"
    reason = "the group coordinator cannot be reached: the coordinator is away"
    assert f"confirms that it is still a member: {reason}" in str(regions.row())


@pytest.mark.long
@pytest.mark.parametrize("by", ["claim", "transactional id"])
async def test_a_member_resumes_within_two_seconds(regions, monkeypatch, by):
    confirmation = create_autospec(Member.doubt_membership, side_effect=Member.doubt_membership)
    monkeypatch.setattr(Member, "doubt_membership", confirmation)
    await regions.mirror("a")
    assert not confirmation.called
    if by == "claim":
        await lone_store(MemoryLog(regions.west), "promoter", "east").claim(0)
    else:
        regions.west.fence("dwcp-west-mirror-east-0")

    regions.write("b")
    await pause_s(2)

    assert regions.copied() == "a b"
    assert confirmation.called


async def test_a_fence_holds_up_every_slot_and_other_failures_none():
    cluster = Cluster()
    coordinator, node = (
        Coordinator(is_reachable=False),
        Writers(MemoryLog(cluster), "x", SLOTS),
    )
    node.assign(coordinator.assignment())
    store = node.stores.of("east")
    write = PendingWrite(("t", 0), "t", [], Position(0, "", ""))
    cluster.create(TopicSpec("t", 1))
    await store.claim(0)
    cluster.leaderless.add((topics.MIRROR, 0))
    with pytest.raises(LogUnavailableError):
        await store.commit([write])
    cluster.leaderless.clear()
    await store.claim(0)

    cluster.fence("dwcp-x-mirror-east-0")
    with pytest.raises(WriterFencedError):
        await store.commit([write])
    epochs = dict(cluster._epochs)
    for source, number in itertools.product(("east", "south"), ALL_SLOTS):
        with pytest.raises(WriterFencedError, match="consumer group"):
            await node.stores.of(source).claim(number)
    assert cluster._epochs == epochs

    node.assign(coordinator.assignment())
    await node.stores.of("east").claim(0)


async def test_a_heartbeat_from_before_a_fence_does_not_count():
    coordinator = Coordinator(is_reachable=True)
    membership = GroupMembership(coordinator.confirm)
    membership.note_failure(WriterFencedError("first"))
    waiting = asyncio.ensure_future(membership.require())
    await pause_s(0.005)
    membership.note_failure(WriterFencedError("second"))
    await waiting
    await membership.require()
    assert coordinator.heartbeats == 2


async def test_a_state_partition_is_taken_back_only_by_a_member():
    cluster = Cluster()
    failures = []
    manager = DrivenManager("west", SLOTS, MemoryLog(cluster), fail=failures.append)
    coordinator = Coordinator(is_reachable=False)
    manager.assign({0}, coordinator.confirm)
    await pause_s(1)
    epoch = cluster.fence(writer_name("west", 0))
    with pytest.raises(WriterFencedError):
        await manager.get(0).notes.store_log_id("east", "id")

    await pause_s(60)
    cluster.check_epoch(writer_name("west", 0), epoch)
    assert "consumer group" in str(manager.troubles[0])

    coordinator.is_reachable = True
    await pause_s(3)
    assert (manager.announced, manager.troubles, failures) == ({0}, {}, [])
    await manager.close()
