"""Today's nodes continue from the state and the consensus log that releases wrote.

`state` of 0.4.0 has merge rules 2. Of the three disks of `vm`, the first was amended before the
snapshot, the second after it, and the patch of the third has not been reviewed. One change was
refused. `host` has a lifetime of 60 s in the snapshot, and `lease` one of 90 s in the log.

In `state` of 0.5.0, two batches with idempotency keys added 1 and 10 to six entities. The log of
the first was deleted after a snapshot. A probe has sent 3 MiB.

In `consensus`, a session took a lock for 30 s and added 1 to a key. After a snapshot, another one
added 10.
"""

import pytest

from connectors.memory import MemoryCluster, MemoryLog
from streams import topics
from streams.links.io.probe_budget import ProbeBudget
from streams.settings_topic import SettingsView
from tests.harness.memory_region import wall_ms
from tests.harness.releases import EIGHTH, FIFTH, NINTH, SEVENTH, SIXTH
from tests.harness.simulated.web_region import WebRegion
from tests.harness.upgrade.recorded import load_cluster
from tests.harness.waiting import pause_s
from tests.harness.web_node import ON, one_region

VM = {"n": 111, "disks": [7, 8, 9], "tags": ["a", "b"], "power": "on"}
LOCK = "/kv/locks/scheduler"
SINCE_0_5 = (SIXTH, SEVENTH, EIGHTH, NINTH)
SESSIONS = {FIFTH: (1, 4)} | dict.fromkeys(SINCE_0_5, (123121202686142, 123121202686145))
FENCES = {FIFTH: 2} | dict.fromkeys(SINCE_0_5, 1767225600000003)


@pytest.fixture
async def region():
    cluster = MemoryCluster(wall_ms)
    await load_cluster(cluster, FIFTH, "state")
    for partition, snapshot_offset in enumerate((8, 16, 9, 9)):
        cluster.truncate(topics.STATE, partition, snapshot_offset)
    async with WebRegion(cluster=cluster) as region:
        yield region


async def test_its_changes_are_amended_once_and_its_rules_stay_in_force(region):
    assert await region.document("vm") == VM

    await region.produce({"entity": "vm", "patch": {"/disks/0": 0}})
    await region.move(region.partition_of("vm"), with_snapshot=True)

    assert await region.document("vm") == VM | {"disks": [0, 8, 9]}
    assert region.count(topics.DEADLETTER) == 1


@pytest.mark.parametrize(("key", "amount", "offset"), [("in-snapshot", 1, 12), ("in-log", 10, 19)])
async def test_a_write_that_it_stored_is_not_repeated(region, key, amount, offset):
    change = {"entity": "vm", "add": {"/n": amount}}

    status, answer = await region.nodes[0].post("/state", change, {"Idempotency-Key": key})

    assert (status, answer["stored"][0]["offset"]) == (200, offset)
    assert await region.document("vm") == VM


async def test_its_etags_and_deadlines_hold(region):
    node = region.nodes[0]
    host = await node.read("/state/host")
    assert (host["etag"], host["expires_at_ms"]) == ('"d7272b2791bf971c"', 1767225663520)

    for wait_s, alive in ((45, {"vm", "host", "lease"}), (30, {"vm", "lease"}), (30, {"vm"})):
        await pause_s(wait_s)
        assert {line["entity"] for line in await node.lines("/state")} == alive


async def test_receipts_of_batches_content_etags_and_probe_budgets_hold():
    cluster = MemoryCluster(wall_ms)
    await load_cluster(cluster, SIXTH, "state")
    budget = ProbeBudget(SettingsView(MemoryLog(cluster)), "us-east", lambda: "new")
    assert await budget.spent_bytes() == 3 << 20

    async with WebRegion(cluster=cluster) as region:
        node = region.nodes[0]
        for key, amount, offset in (("in-snapshot", 1, 4), ("in-log", 10, 7)):
            batch = {"changes": [{"entity": f"vm-{n}", "add": {"/n": amount}} for n in range(6)]}
            status, answer = await node.post("/state", batch, {"Idempotency-Key": key})
            assert (status, answer["stored"][0]["offset"]) == (200, offset)
            await node.post("/state", batch["changes"][-1], {"Idempotency-Key": key})

        assert [await region.document(f"vm-{n}") for n in range(6)] == [{"n": 11}] * 6
        assert (await node.read("/state/host"))["content_etag"] == '"8cf993f103097f16"'


@pytest.fixture(params=[FIFTH, *SINCE_0_5])
def release(request):
    return request.param


@pytest.fixture(params=[(topics.LOG, 4), (topics.LOG_SNAPSHOTS, 1)], ids=["snapshot", "log"])
async def leader(request, release):
    """A node that has only the snapshot, or only the log, for the first entries."""
    cluster = MemoryCluster(wall_ms)
    await load_cluster(cluster, release, "consensus")
    topic, start = request.param
    cluster.truncate(topic, 0, start)
    async with one_region(cluster=cluster, consensus=ON) as region:
        yield await region.elected()


async def test_its_sessions_answer_a_retry_and_go_on(leader, release):
    first, second = SESSIONS[release]
    writes = ((first, 2, 1, 1), (second, 1, 10, 11), (first, 3, 100, 111))
    for session, sequence, amount, value in writes:
        command = {"add": amount, "session": session, "sequence": sequence}
        status, answer = await leader.post("/kv/jobs/count", command)
        assert (status, answer.get("value")) == (200, value)


async def test_its_lock_is_held_until_it_expires_and_the_next_fence_is_higher(leader, release):
    claim = {"value": "second", "expected": 0, "ttl_ms": 30_000}
    assert (await leader.post(LOCK, claim))[0] == 409
    assert (await leader.post(LOCK, {"renew": FENCES[release], "ttl_ms": 30_000}))[0] == 200

    await pause_s(40)
    status, answer = await leader.post(LOCK, claim)

    assert status == 200
    assert answer["version"] > FENCES[release] + 3
