"""`fallback.relays` and `fallback.kafka` keep their meaning where gossip is not enabled."""

import itertools

import pytest

from streams import topics
from tests.harness.simulated.topology import federate, simulated


async def mesh(names, relays):
    federation = await federate(itertools.combinations(names, 2))
    for name in names:
        federation[name].configure(
            gossip={"enabled": False}, fallback={"relays": [*relays.get(name, "")]}
        )
    return federation


async def pair_with_fallback():
    federation = await mesh("ab", {})
    federation["b"].reads_kafka_of = ("a",)
    federation.cut("a", "b")
    return federation


@pytest.mark.long
@simulated
async def test_relays_on_a_line_do_not_wait_for_each_other():
    line = await mesh("abcd", {"a": "b", "b": "ac", "c": "bd", "d": "c"})
    for pair in ("ac", "ad", "bd"):
        line.cut(*pair)
    await line.write_everywhere()
    await line.start("c", "d")  # c's first relay has nothing of a
    await line.sleep(4)
    await line.start("a", "b")

    await line.converge()


@pytest.mark.long
@simulated
async def test_each_record_arrives_once_while_the_link_comes_and_goes():
    federation = await mesh("abc", {"c": "b"})
    await federation.start()
    for change in (federation.cut, federation.heal, federation.cut):
        change("a", "c")
        for _ in range(20):
            await federation.write("a")
            await federation.sleep(0.3)

    await federation.converge()  # the link is still cut, so only the relay can have done it


@pytest.mark.long
@simulated
async def test_only_the_named_relays_forward():
    federation = await mesh("abcd", {"c": "d", "d": "c"})
    federation.cut("a", "c")
    federation.cut("a", "d")
    await federation.start()
    await federation.write("a", 4)
    await federation.sleep(15)

    assert [len(federation[name].entities()) for name in "bcd"] == [4, 0, 0]


@pytest.mark.long
@simulated
async def test_the_peer_s_kafka_takes_over_from_a_relay():
    federation = await mesh("abc", {"c": "b"})
    federation["c"].reads_kafka_of = ("a",)
    federation.cut("a", "c")
    await federation.start()
    for route in ("forwarded", "kafka"):
        await federation.write("a", 4)
        await federation.sleep(2.8)
        assert federation["c"].origin("a")["route"] == route
    await federation.converge()


@simulated
async def test_the_fallback_stops_when_the_source_stops_replicating():
    federation = await pair_with_fallback()
    await federation.start()
    shared = await federation.write("a", 4)
    await federation.converge()
    federation.kill("a")
    federation["a"].configure(state={"replicated": False})
    await federation.start("a")
    await federation.sleep(1)
    await federation.write("a", 4)
    await federation.sleep(15)

    assert federation["b"].entities() == shared
    assert federation["b"].node.manager.view.regions == {"b"}


@simulated
async def test_the_fallback_applies_the_source_s_residency():
    federation = await pair_with_fallback()
    federation["a"].configure(residency={"key_spaces": {"patients": ()}})
    await federation.start()
    await federation.write("a", 4, "patients")
    public = await federation.write("a", 4)
    await federation.sleep(5)

    assert federation["b"].entities() == public


@simulated
async def test_deleted_records_stop_only_their_partition_of_the_fallback():
    federation = await pair_with_fallback()
    await federation.start()
    await federation.write("a", 10)
    await federation.sleep(1)
    federation["a"].cluster.truncate(topics.STATE, 1, 2)
    await federation.sleep(5)

    source, target = federation["a"].node, federation["b"].node
    assert federation["b"].entities() == source.manager.view.store.partitions[0].entities.keys()
    assert target.status()["fallbacks"]["a"]["state"] == "copying"
    assert "dwcp.state/1" in target.status()["fallbacks"]["a"]["error"]


@simulated
async def test_a_region_that_joins_later_is_listed_without_a_fallback():
    federation = await mesh("ab", {})
    await federation.start("a")
    await federation["a"].node.ready()

    await federation["a"].change_peer("join", "c", addresses=["127.0.9.1:7400"])

    fallbacks = federation["a"].node.status()["fallbacks"]
    assert {peer: row["state"] for peer, row in fallbacks.items()} == {
        "b": "unavailable",
        "c": "unavailable",
    }
