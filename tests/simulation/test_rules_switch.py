"""Regions switch to merge rules 2 when all their state nodes ask for it, and not before."""

import asyncio

import pytest

from connectors.log import NewRecord
from connectors.memory import MemoryLog
from schemas.errors import ConfigError
from schemas.field_writes import set_field
from schemas.registry import decode_event
from streams import topics
from streams.federation.directory import RegionEntry
from streams.federation.standings import Standing
from streams.ownership.assignment import MIRROR
from streams.state.admin.offset_reset import accept
from streams.state.admin.operators import skip_record
from streams.state.gossip.agreement import agreed_rules, awaited_nodes, awaited_regions
from streams.state.gossip.rules_switch import FIRST_SESSION_S
from tests.harness.events import event, patch, put
from tests.harness.simulated.switches import OLD, assigned, launch, member, start, waits
from tests.harness.simulated.topology import federate, simulated


async def write_array(log):
    """Write what needs an amendment in region a."""
    changes = (put("e", '{"disks": [1]}'), patch("e", set_field("/disks/0", 2)))
    values = [event(change | {"origin_region": "a"}) for change in changes]
    await log.append(topics.STATE, 0, [NewRecord(b"e", value) for value in values])


def in_force(switches):
    return {name: switch.to_json()["in_force"] for name, switch in switches.items()}


def test_a_region_asks_for_the_lowest_rules_of_its_state_nodes():
    new = member("new", 2)
    assert agreed_rules(assigned(new, member("mirror", 1, {MIRROR}))) == 2
    assert agreed_rules(assigned(member("mirror", 1, {MIRROR}))) == 1
    mixed = assigned(new, member("unset", 1))
    assert agreed_rules(mixed) == 1
    assert list(map(str, awaited_nodes("a", mixed))) == [
        "node unset has `state.merge_rules: 1`: set it to 2",
    ]
    assert "consumer group" in str(*awaited_nodes("a", None))


@pytest.mark.parametrize("standing", Standing)
@pytest.mark.parametrize("entries", [{}, {"b": RegionEntry()}, {"b": RegionEntry(merge_rules=1)}])
def test_only_an_evicted_region_is_not_waited_for(standing, entries):
    awaited = [one.region for one in awaited_regions({"b": standing}, entries, set(), set())]
    assert awaited == ([] if standing is Standing.EVICTED else ["b"])


@pytest.mark.long
@simulated
async def test_all_wait_for_a_distant_region_and_then_switch():
    federation = await federate(["ab", "bc"])
    switches = await start(federation, a=2, b=2)
    await federation.sleep(2 * FIRST_SESSION_S)
    assert "region c has not announced its rules" in waits(switches["a"])
    switches |= await start(federation, c=1)
    await federation.sleep(20)
    assert in_force(switches) == {"a": 1, "b": 1, "c": 1}
    assert "region c has a node that has `state.merge_rules: 1`" in waits(switches["a"])
    assert not waits(switches["c"])

    switches |= await start(federation, c=2)
    await federation.write_everywhere()
    await federation.sleep(20)
    await federation.converge()
    assert in_force(switches) == {"a": 2, "b": 2, "c": 2}
    assert switches["a"].to_json() == {
        "setting": 2,
        "in_force": 2,
        "unswitched": [],
        "origins": {"b": 2, "c": 2},
        "waiting_for": [],
        "notes": [],
        "troubles": [],
    }


@simulated
async def test_a_region_without_peers_switches_and_does_not_switch_back():
    federation = await federate(["ab"])
    federation["a"].peers = []
    switches = await start(federation, a=2)
    await federation.sleep(1)
    assert in_force(switches) == {"a": 2}
    switches = await start(federation, a=1)
    await federation.sleep(1)
    assert in_force(switches) == {"a": 2}
    assert "does not switch back" in switches["a"].to_json()["notes"][0]


@pytest.mark.long
@simulated
async def test_an_entry_from_before_a_rollback_does_not_count():
    federation = await federate(["ab"])
    await start(federation, a=1, b=2)
    await federation.sleep(5)
    federation.kill("b")
    switches = await start(federation, a=2)
    await federation.sleep(2)
    await start(federation, b=OLD)
    await federation.sleep(2 * FIRST_SESSION_S)
    assert federation["a"].node.membership.directory.entries["b"].merge_rules == 2
    assert in_force(switches) == {"a": 1}
    assert "region b has a node that runs an earlier release" in waits(switches["a"])


@pytest.mark.long
@simulated
async def test_the_entry_is_kept_by_a_restart_and_withdrawn_for_an_unwilling_node():
    federation = await federate(["ab"])
    await start(federation, a=1, b=2)
    await federation.sleep(5)
    federation.kill("b")
    node = launch(federation["b"], 2)
    may_join = asyncio.Event()

    async def delay_joining(call):
        if call.name == "group.join":
            await may_join.wait()

    node.on_call = delay_joining
    await federation.sleep(10)
    entries, exchange = federation["a"].node.membership.directory.entries, node.exchange
    assert entries["b"].merge_rules == 2
    may_join.set()
    unwilling = launch(federation["b"], 1)
    await federation["b"].settled()
    await federation.sleep(2)
    assert entries["b"].merge_rules == 1
    await unwilling.stop()
    await federation["b"].settled()
    await federation.sleep(2)
    exchange.membership.directory.announce(
        "b", RegionEntry(neighbours=("a",)), 0
    )  # as an old node writes it
    await federation.sleep(2)
    assert exchange.membership.directory.entries["b"].merge_rules == 2


async def switched_pair_and(setting):
    """Let c join a and b after they have switched."""
    federation = await federate(["ab", "bc"])
    peers, federation["b"].peers = federation["b"].peers, ["a"]
    switches = await start(federation, a=2, b=2)
    await federation.sleep(5)
    assert in_force(switches) == {"a": 2, "b": 2}
    await federation.write_everywhere()
    federation["b"].peers = peers
    return federation, switches | await start(federation, b=2, c=setting)


@pytest.mark.long
@simulated
async def test_a_region_that_joins_with_rules_1_converges_and_is_named():
    federation, switches = await switched_pair_and(1)
    await federation.converge(within_s=30)
    status = switches["a"].to_json()
    assert (status["in_force"], status["origins"], status["troubles"]) == (2, {"b": 2, "c": 1}, [])
    assert status["notes"] == ["region c has a node that has `state.merge_rules: 1`: set it to 2"]
    assert in_force(switches)["c"] == 1


@simulated
async def test_neither_the_switch_nor_an_amendment_can_be_skipped():
    federation = await federate(["ab"], partition_count=1)
    await start(federation, a=2, b=2)
    await federation.sleep(5)
    log = MemoryLog(federation["a"].cluster)
    await write_array(log)
    await federation.sleep(2)
    records = federation["a"].records(topics.STATE)
    offsets = {decode_event(record.value)[0]: record.offset for record in records}
    for name in ("RulesSwitch", "Amendment"):
        with pytest.raises(ConfigError, match="upgrade the nodes"):
            await skip_record(log, 0, offsets[name])
    assert federation["a"].records(topics.STATE) == records


@simulated
async def test_a_partition_that_is_recovered_later_is_switched_too():
    federation = await federate(["ab"])
    federation["a"].peers = []
    federation["a"].share([0])
    switches = await start(federation, a=2)
    await federation.sleep(2)
    federation["a"].share([0, 1])
    manager = federation["a"].node.manager
    await manager.view.progress.until(lambda: 1 in manager.active, 5)
    assert switches["a"].to_json()["unswitched"] == [1]
    await federation.sleep(2)
    assert in_force(switches) == {"a": 2}


@simulated
async def test_a_log_that_was_replaced_is_switched_again():
    federation = await federate(["ab"], partition_count=1)
    region = federation["a"]
    region.peers, log = [], MemoryLog(region.cluster)
    await start(federation, a=2)
    await federation.sleep(20)
    await region.node.snapshot()
    federation.kill("a")
    region.cluster.delete(topics.STATE)
    specs = topics.topic_specs(topics.TopicSettings(1))
    region.cluster.create(next(spec for spec in specs if spec.name == topics.STATE))
    await accept(log, "a", 0, {}, has_peers=False)
    switches = await start(federation, a=2)
    await federation.sleep(2)
    assert in_force(switches) == {"a": 2}
    await write_array(log)
    await federation.sleep(2)
    assert region.node.manager.view.store.get("e").materialise() == {"disks": [2]}
