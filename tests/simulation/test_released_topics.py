"""Today's code continues from whole clusters that releases wrote.

In `east` and `west` of 0.3.0, the topic `plain` is mirrored without transactions. After a drill, a
cutover of `t` has fenced east and waits for the group `billing`. `state` has a snapshot with later
records, converted records, `dwcp.merged`, encryption keys and a service log.

In `east` and `west` of 0.4.0 and later, east was lost with `x=1 y=1 x=2 w=1` stranded in the
compacted `t`. A failback has fenced west and replayed the first record.

In `previews` of 0.5.0, iad added 30 to two counters, and ams put them to 50. iad has only the
previews of the amendments. network/test_released_state.py has more.
"""

import pytest

from connectors.ciphertext.jwe import Key
from connectors.encryption import Encryption
from connectors.memory import MemoryLog
from streams import topics
from streams.mirror.groups.homes import Home
from streams.service_logs.reader import Entry, LogReader
from tests.harness.acls import APPLICATIONS, acls, stored
from tests.harness.releases import EIGHTH, FIFTH, FOURTH, NINTH, SEVENTH, SIXTH
from tests.harness.simulated.lost_region import Loss
from tests.harness.simulated.merged import add, new_region
from tests.harness.simulated.planned_move import abort, cut_over
from tests.harness.simulated.topology import simulated
from tests.harness.stepped_sites import Site, sync
from tests.harness.upgrade.recorded import load_cluster
from tests.harness.waiting import pause_s


@pytest.fixture
async def upgraded(mirrors):
    for name, cluster in mirrors.kafka.items():
        cluster.has_authorizer = True
        await load_cluster(cluster, FOURTH, name)
    mirrors.start_both()
    for node in (mirrors.source, mirrors.target):
        node.homes.learn(Home("*", "east"))
    await mirrors.settled()
    return mirrors


async def test_its_mirror_and_cutover_continue(upgraded):
    journal = upgraded.target.journal
    assert [drill["from"] for drill in journal.drills()] == ["east"]
    assert [cutover["step"] for cutover in journal.recent_cutovers()] == ["consumers"]

    assert (await cut_over(upgraded))["ok"]
    upgraded.west.write("t", "c")
    upgraded.east.write("plain", "r")
    await upgraded.settled()

    assert (upgraded.east.values("t"), upgraded.west.values("plain")) == ("a b c", "p q r")
    assert not upgraded.target.rules.get("east", "plain").transactions


async def test_its_fence_can_be_removed(upgraded):
    assert await stored(upgraded.east) > acls(*APPLICATIONS)

    await abort(upgraded)

    assert await stored(upgraded.east) == acls(*APPLICATIONS)


@simulated
async def test_its_state_is_restored_and_merged_versions_keep_rising():
    region = await new_region()
    await load_cluster(region.cluster, FOURTH, "state")
    for partition, bounds in enumerate(region.cluster.offsets(topics.STATE)):
        last = region.cluster.read(topics.STATE, partition, *bounds).records[-1].offset
        region.cluster.truncate(topics.STATE, partition, last - 1)  # the rest is in the snapshot
    await region.restart()
    region.write(add("e", 1_000))
    await pause_s(3)

    region.check()
    assert region.table() == {
        "e": ("vm", {"owner": ["ann"], "tags": ["b"], "n": 1_112}),
        "vm": ("vm", {"power": "on", "disks": [1, 2]}),
    }


@simulated
async def test_its_keys_erasures_and_service_logs_are_read():
    cluster = (await new_region()).cluster
    await load_cluster(cluster, FOURTH, "state")

    async with Encryption(MemoryLog(cluster), lambda: [Key("master", bytes(32))], []) as keys:
        secrets = cluster.read("secrets", 0, 0, 2).records
        opened = {r.key: keys.decrypt(r.key.decode(), r.value.decode()) for r in secrets}
    (record,) = cluster.read("dwcp.wal.raft", 0, 0, 1).records

    assert opened == {b"people/kept": b"secret", b"people/erased": None}
    assert LogReader().apply(record.value, 0).entries == [Entry(1, 1, b"a")]


@pytest.mark.parametrize("release", [FIFTH, SIXTH, SEVENTH, EIGHTH, NINTH])
async def test_a_failback_continues_with_its_choice_and_replays_each_record_once(mirrors, release):
    for name, cluster in mirrors.kafka.items():
        cluster.has_authorizer = True
        await load_cluster(cluster, release, name)
    mirrors.start_both()
    await pause_s(8)
    loss = Loss(mirrors, is_direct=False)
    assert [cutover["step"] for cutover in mirrors.source.journal.recent_cutovers()] == [
        "reconcile"
    ]
    assert "finish with that" in (await loss.planned(stranded="skip")).report.problems[0]

    assert (await loss.come_back()).ok

    assert loss.read("west") == "x=old y=old y=away x=1 x=2 w=1"
    assert loss.read("east", "billing") == "x=1 x=2 w=1"
    assert loss.table("east") == loss.table("west")
    assert await stored(mirrors.east) == acls(*APPLICATIONS)
    assert await loss.verdict() == "ready"
    if release != FIFTH:  # it had saved this while east was the standby
        assert mirrors.east.describe("t").settings["message.timestamp.type"] == "LogAppendTime"


@pytest.mark.parametrize("entity", ["in-snapshot", "in-log"])
async def test_its_previews_count_until_their_amendments_arrive(entity):
    sites = [Site("ams"), Site("iad")]
    for site in sites:
        for topic in site.cluster.topics():
            site.cluster.delete(topic)
        await load_cluster(site.cluster, SIXTH, f"previews-{site.name}")
        await site.restart()

    assert sites[1].shown(entity) == {"n": 50}
    assert await sync(sites, entity) == {"n": 50}

    for site in sites:
        await site.manager.release(0)
