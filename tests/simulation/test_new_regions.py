"""A new log begins under merge rules 2 before its nodes are ready, unless a peer is on rules 1."""

import asyncio

import pytest

from connectors.log import NewRecord
from connectors.memory import MemoryLog
from schemas.errors import NotYetError
from schemas.state_records import MARK
from streams import topics
from streams.settings_topic import SettingsView
from streams.state.gossip.beginning import Beginning
from streams.state.gossip.rules_switch import REACH_S
from tests.harness.simulated.switches import OLD, launch, start, waits
from tests.harness.simulated.topology import Federation, federate, simulated


async def start_new(federation, name):
    """Start a region's nodes with `merge_rules: 2`, and return their switches."""
    region = federation[name]
    federation.kill(name)
    nodes = [launch(region, 2) for _ in range(region.node_count)]
    await federation.until(lambda: all(node.app for node in nodes), 1, "loaded nodes")
    return [node.switch for node in nodes]


async def rules_when_ready(federation, switches, within_s=REACH_S + 2):
    """Return the rules of all nodes at the moment when the first is ready."""
    await federation.until(lambda: not all(s.is_beginning for s in switches), within_s, "readiness")
    return {switch.to_json()["in_force"] for switch in switches}


@pytest.mark.long
@simulated
async def test_it_begins_without_its_peer_and_names_one_that_turns_out_old():
    federation = await federate(["ab"])
    federation["a"].share([0], [1], [])
    *holders, idle = await start_new(federation, "a")
    assert "the log is new" in waits(idle)
    await idle.begun()
    assert await rules_when_ready(federation, holders) == {2}
    await start(federation, b=OLD)

    def notes():
        return str(holders[0].to_json()["notes"])

    await federation.until(
        lambda: "region b has a node that runs an earlier" in notes(), 15, "note"
    )


@simulated
async def test_regions_that_start_together_do_not_wait():
    federation = await federate(["ab"])
    for switches in [await start_new(federation, name) for name in "ab"]:
        assert await rules_when_ready(federation, switches, REACH_S / 2) == {2}


@pytest.mark.parametrize(
    ("setting", "peers", "expected"),
    [(OLD, "", 1), (1, "", 1), (1, "a", 1), (2, "ac", 1), (2, "a", 2), (2, "", 2)],
)
@simulated
async def test_it_follows_a_peer_that_it_reaches(setting, peers, expected):
    """The peer may not dial it yet, and may be waiting for it or for a third region."""
    federation = await federate(["ab", "bc"], partition_count=1)
    federation["b"].peers = list(peers)
    await start(federation, b=setting)
    await federation.sleep(2)
    switches = await start_new(federation, "a")
    assert await rules_when_ready(federation, switches, REACH_S / 2) == {expected}
    federation.kill("b")
    (restarted,) = await start_new(federation, "a")
    assert not restarted.is_beginning


@simulated
async def test_a_node_that_cannot_begin_blocks_nobody():
    federation = await federate(["ab"])
    region = federation["a"]
    node, other = launch(region, 2), launch(region, 1)
    await federation.until(lambda: other.is_ready, REACH_S - 2, "group")
    switch = node.switch
    assert not switch.is_beginning
    await federation.sleep(REACH_S + 2)
    assert switch.to_json()["in_force"] == 1


@simulated
async def test_it_goes_on_after_crashes_before_and_between_its_partitions():
    federation = await federate(["ab"])
    await start_new(federation, "a")
    await federation.sleep(2)
    assert federation["a"].records(topics.STATE)
    federation["a"].share([0])
    (switch,) = await start_new(federation, "a")
    with pytest.raises(NotYetError, match="/ready"):
        await switch.begun()
    assert switch.to_json()["in_force"] == 2
    await start(federation, b=1)
    federation["a"].share([0, 1])
    assert await rules_when_ready(federation, await start_new(federation, "a")) == {2}


@pytest.mark.parametrize("topic", [topics.STATE, topics.SNAPSHOTS])
async def test_a_log_that_had_records_is_not_new(topic):
    cluster = Federation(["ab"])["a"].cluster
    log = MemoryLog(cluster)
    await log.append(topic, 1, [NewRecord(b"key", MARK)])
    cluster.truncate(topic, 1, 1)
    await (beginning := Beginning(SettingsView(log), 2)).load(2)
    assert not beginning.is_open


async def test_nodes_that_vote_at_once_agree():
    log = MemoryLog(Federation(["ab"])["a"].cluster)
    nodes = [Beginning(SettingsView(log), 2), Beginning(SettingsView(log), 2)]
    await asyncio.gather(*(node.load(2) for node in nodes))
    await asyncio.gather(nodes[0].vote(1, "x"), nodes[1].vote(2, "y"))
    assert nodes[0].rules == nodes[1].rules


@pytest.mark.long_except("None")
@pytest.mark.parametrize("setting", [None, 1])
@simulated
async def test_only_an_absent_setting_is_a_trouble_among_peers_on_rules_2(setting):
    federation = await federate(["ab"], partition_count=1)
    await rules_when_ready(federation, await start_new(federation, "a"))
    switch = (await start(federation, b=setting))["b"]
    await federation.sleep(3)
    assert ("add `state: {merge_rules: 2}`" in waits(switch)) is (setting is None)


@pytest.mark.long
@simulated
async def test_a_peer_stays_on_rules_1_when_a_node_without_partitions_joins_it():
    federation = await federate(["ab", "bc"], partition_count=1)
    holder = (await start(federation, b=2, c=1))["b"]
    await federation.sleep(3)
    launch(federation["b"], 2)
    await federation.sleep(3)
    assert holder.to_json()["in_force"] == 1
    assert await rules_when_ready(federation, await start_new(federation, "a")) == {1}
