"""Health says what holds state back, and is well again once nothing does."""

import asyncio

import pytest

from dwcp.node.links import obstacle
from streams import topics
from streams.federation.peers import Peer, Peers
from streams.state.gossip.status import directory_json
from streams.web.metrics import _open_transactions
from tests.harness.simulated.topology import converged, federate, simulated
from tests.harness.statuses import health

PARTITION = (topics.STATE, 1)


async def monitored():
    federation = await converged(["ab"])
    monitor = federation["a"].node.module("state").transactions
    return federation, federation["a"].cluster, monitor


def end_of(cluster):
    return cluster.bounds(PARTITION).high_watermark


def state_health(monitor):
    return health(monitor.problems()).get("state")


def gauge(monitor):
    (family,) = _open_transactions([0, 1], monitor.to_json())
    return {sample.labels["partition"]: sample.value for sample in family.samples}


@pytest.mark.long
@simulated
async def test_a_transaction_that_stays_open_degrades_health_until_it_ends():
    federation, cluster, monitor = await monitored()
    offset = cluster.open_transactions[PARTITION] = end_of(cluster)
    await federation.sleep(22)

    state, cause = state_health(monitor)
    assert state == "degraded"
    assert (
        f"partition 1: an open transaction has held back dwcp.state/1 from offset {offset} "
        in cause
    )
    assert monitor.with_hidden({"a": 0, "b": 2})["a"] > 0
    assert gauge(monitor)["0"] == 0
    assert gauge(monitor)["1"] > 15
    exchange = federation["a"].node.exchange
    assert obstacle(exchange, monitor, "a", 1) in cause
    assert obstacle(exchange, monitor, "a", 0) == obstacle(exchange, monitor, "b", 1) == ""

    cluster.open_transactions.clear()
    await federation.sleep(3)
    assert monitor.to_json() == []
    assert monitor.with_hidden({"a": 0}) == {"a": 0}


@simulated
async def test_a_refusal_blames_no_transaction_that_only_one_check_has_seen():
    federation, cluster, monitor = await monitored()
    cluster.open_transactions[PARTITION] = end_of(cluster)
    while not monitor.to_json():
        await federation.write("a", 4)
        await federation.sleep(0.1)

    assert monitor.cause(1) == ""
    await federation.sleep(3)
    assert "an open transaction has held back" in monitor.cause(1)


@pytest.mark.long
@pytest.mark.parametrize(("open_s", "is_degraded"), [(3, False), (9, False), (30, True)])
@simulated
async def test_overlapping_transactions_count_by_their_age(open_s, is_degraded):
    federation, cluster, monitor = await monitored()
    starts, alarms = [], []
    for _ in range(60):  # one begins each second, so the last stable offset keeps moving
        starts.append(end_of(cluster))
        cluster.open_transactions[PARTITION] = starts[-open_s:][0]
        await federation.write("a", 4)
        await federation.sleep(1)
        alarms.append(state_health(monitor) is not None)

    assert any(alarms) == alarms[-1] == is_degraded


@pytest.mark.long
@simulated
async def test_a_check_that_fails_or_hangs_is_not_shown_as_fine():
    federation, cluster, monitor = await monitored()
    log = federation["a"].node.log
    answer = log.partition_offsets

    async def leaderless(partitions):
        cluster.leaderless.add(PARTITION)
        try:
            return await answer(partitions)
        finally:
            cluster.leaderless.clear()

    log.partition_offsets = leaderless
    await federation.sleep(13)
    assert state_health(monitor)[1].endswith("checked for open transactions (NoLeader): 1")
    assert gauge(monitor) == {"0": 0}

    log.partition_offsets = answer
    await federation.sleep(3)
    assert state_health(monitor) is None

    log.partition_offsets = lambda _: asyncio.Future()
    await federation.sleep(13)
    assert state_health(monitor)[1].endswith("(Kafka does not answer): 0, 1")


@pytest.mark.long
@simulated
async def test_an_origin_that_has_fallen_silent_is_down_in_all_other_regions():
    line = await converged(["ab", "bc"])
    await line.sleep(40)
    assert [line[name].origin("a")["state"] for name in "bc"] == ["up", "up"]

    line["a"].node.manager.is_leaving = True  # what readers see of an open transaction
    await line.sleep(18)
    for name in "bc":
        row = line[name].origin("a")
        assert (row["state"], row["path"][0]) == ("down", "a")
        problems = line[name].node.module("links").problems()
        assert "an open transaction may hold back" in health(problems)["links"][1]
        assert "see `dwcp status` in a" in obstacle(line[name].node.exchange, None, "a", 0)

    line["a"].node.manager.is_leaving = False
    await line.sleep(3)
    assert [line[name].origin("a")["state"] for name in "bc"] == ["up", "up"]


@pytest.mark.long
@simulated
async def test_a_distant_region_that_rejoins_is_reached_by_gossip_again():
    line = await converged(["ab", "bc"])
    peers = line["a"].node.membership.peers
    await line["a"].change_peer("leave", "c")
    await line.sleep(2)
    await line.write("c", 4)
    await line.sleep(2)
    assert line["a"].entities() != line.written

    for _ in range(2):  # a caller may repeat it
        await line["a"].change_peer("join", "c", addresses=[])
        await line.converge()
        await line.sleep(2)
        assert sorted(peers.known) == ["b"]
        row = line["a"].origin("c")
        assert (row["path"], row["is_peer"]) == (list("cba"), False)
        assert line["b"].node.membership.directory.entries["a"].neighbours == ("b",)


@pytest.mark.long
@simulated
async def test_a_node_without_partitions_also_sees_the_route_to_a_distant_region():
    line = await federate(["ab", "bc"])
    line["a"].share([0, 1], [])
    await line.start()
    await line.sleep(5)

    for node in line["a"].nodes:
        assert {row["region"]: row["has_route"] for row in directory_json(node.exchange)}["c"]


def test_a_peer_without_an_address_that_a_release_has_stored_is_no_peer():
    stored = {"addresses": [], "state": "linked"}
    distant, configured_since = Peers("a", {"b": ["b:1"]}), Peers("a", {"c": ["c:1"]})
    distant.learn("c", stored)
    configured_since.learn("c", stored)

    assert distant.known == {"b": Peer(("b:1",))}
    assert configured_since.known == {"c": Peer(("c:1",))}
