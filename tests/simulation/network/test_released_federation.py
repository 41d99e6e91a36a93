"""Today's nodes continue from two linked regions that a release ran, and from its move notes.

Under merge rules 2, `eu` and `us` made the writes of `growing.py`, and gave `lease` a lifetime of
20 s. With idempotency keys, `eu` added 1 to `counter` before the snapshots, and 10 after them. The
logs before those snapshots are deleted. `us` mirrors three records of `orders`, of which the group
`billing` has read one. In `eu`, the key `jobs/next` is 7.
"""

import pytest

from connectors.log import NewRecord
from dwcp.client.dumps import complete_dump
from dwcp.client.http import NodeAccess
from schemas.amendments import SWITCH
from streams import topics
from tests.harness.growing import EXPECTED, LATER_WRITE
from tests.harness.releases import EIGHTH, NINTH, SEVENTH
from tests.harness.simulated.nodes.seams import Timers
from tests.harness.upgrade.record import MOVE_STAGES, configure_federation, interrupt_move
from tests.harness.upgrade.recorded import RECORDINGS, load_cluster
from tests.harness.waiting import pause_s
from tests.harness.web_node import web_world


@pytest.fixture(params=[SEVENTH, EIGHTH, NINTH])
def release(request):
    return request.param


@pytest.fixture
async def world(release):
    async with web_world(["eu", "us"], Timers.BESIDE_STATE) as world:
        configure_federation(world)
        for region in world:
            await load_cluster(region.cluster, release, f"federation-{region.name}")
        await world.start()
        await pause_s(2)
        yield world


async def test_its_state_is_whole_and_later_writes_reach_the_peer(world):
    eu, us = world

    await us.node.write(LATER_WRITE)
    for key, amount in (("in-snapshot", 1), ("in-log", 10), ("new", 100)):
        change = {"entity": "counter", "add": {"/n": amount}}
        assert (await eu.node.post("/state", change, {"Idempotency-Key": key}))[0] == 200
    await pause_s(2)

    for region in world:
        assert (await region.node.read("/status"))["merge_rules"]["in_force"] == 2
        own = [record.value for number in (0, 1) for record in region.stored(topics.STATE, number)]
        assert SWITCH not in own, "the snapshot's switch was forgotten"
        assert region.count(topics.DEADLETTER) == 0
        dump = complete_dump(region.node.url, NodeAccess())
        documents = {line["entity"]: line["document"] async for line in dump}
        del documents["lease"]
        if region is us:  # it lacks the master key
            assert documents.pop("secrets/1").keys() == {"jwe", "tries"}
        assert documents == EXPECTED[region.name] | {"counter": {"n": 111}}


async def test_its_lifetime_ends_on_time(world):
    for wait_s, document in ((5, {}), (15, None)):
        await pause_s(wait_s)
        assert [await region.document("lease") for region in world] == [document] * 2


async def test_its_mirror_goes_on_without_duplicates_and_translates_offsets(world):
    eu, us = world

    await eu.open_log().append("orders", 0, [NewRecord(None, b"3"), NewRecord(None, b"4")])
    eu.cluster.group_offsets["billing"]["orders", 0] = 4
    await pause_s(12)

    copies = us.stored("orders")
    assert [record.value for record in copies] == [b"0", b"1", b"2", b"3", b"4"]
    assert copies[3].offset < us.cluster.group_offsets["billing"]["orders", 0] <= copies[4].offset


async def test_its_key_is_read(world):
    leader = await world["eu"].elected()

    assert (await leader.read("/kv/jobs/next"))["value"] == 7


@pytest.mark.parametrize("stage", MOVE_STAGES)
async def test_its_note_finishes_a_move_only_after_the_handover(release, stage):
    (recorded,) = (RECORDINGS / release / "move" / stage / ".dwcp-guests").iterdir()
    async with web_world(["east", "west"]) as world:
        move = await interrupt_move(world, stage)
        (note,) = (world.folder / "east" / ".dwcp-guests").iterdir()
        note.write_bytes(recorded.read_bytes())

        await world.start("east")
        await move.judge()

        assert move.guest.running_in == [move.target if stage == "is_given" else move.source]
