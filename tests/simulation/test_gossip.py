"""Any connected set of regions converges, and the guarantees count every origin."""

import asyncio
import itertools

import pytest
from structlog.testing import capture_logs

from schemas.errors import BadUnitError, LinkClosedError, LogUnavailableError, PeerRefusedError
from streams import topics
from streams.federation.directory import RegionEntry, Update
from streams.state.gossip.receiving import replica_writer
from streams.state.gossip.sending.forwarder import Forwarder
from streams.state.gossip.status import origins_json
from streams.state.repair import packing
from streams.state.repair.taker import StateTaker
from tests.harness.simulated.topology import (
    converged,
    federate,
    random_schedule,
    simulated,
)

LINE = ["ab", "bc", "cd"]
RING = [*LINE, "da"]


def expire(region, topic):
    for partition, (_, end) in enumerate(region.cluster.offsets(topic)):
        region.cluster.truncate(topic, partition, end)


@pytest.mark.long
@pytest.mark.parametrize(("seed", "region_count"), list(enumerate([3, 4, 5, 7])))
async def test_a_random_connected_graph_converges_with_links_cut_for_good(seed, region_count):
    await random_schedule(seed, region_count)


@pytest.mark.long
async def test_the_simulation_fails_without_forwarding(monkeypatch):
    monkeypatch.setattr(Forwarder, "subscribe", lambda *_: None)
    with pytest.raises(AssertionError, match="no convergence"):
        await random_schedule(0, 3)


@pytest.mark.long
@simulated
async def test_a_ring_routes_around_a_cut_and_returns_to_the_link():
    ring = await converged(RING)
    ring.cut("a", "b")
    await ring.write_everywhere()
    await ring.converge(within_s=10)
    await ring.sleep(2)
    assert ring["b"].origin("a")["path"] == list("adcb")

    ring.heal("a", "b")
    await ring.sleep(8)
    assert ring["b"].origin("a")["route"] == "link"


@pytest.mark.long
@pytest.mark.parametrize("edges", [RING, list(itertools.combinations("abcd", 2))])
@simulated
async def test_each_change_crosses_into_a_region_once(edges, monkeypatch):
    decode, keys = replica_writer.decode_batch, []

    def counting(raw):
        ranges = decode(raw)
        keys.extend(record.key for part in ranges for record in part.records if record.key)
        return ranges

    monkeypatch.setattr(replica_writer, "decode_batch", counting)
    federation = await converged(edges)
    assert len(keys) == 3 * len(federation.written)


@pytest.mark.long
@simulated
async def test_nodes_with_different_partitions_or_none_all_have_sessions():
    line = await federate(LINE[:2], partition_count=3)
    line["a"].share([0], [1, 2])
    line["b"].share([0, 1], [2], [])
    await line.start()
    await line.write_everywhere(12)
    await line.converge()

    for node in line["b"].nodes:
        assert sorted(node.membership.callers) == ["a", "a", "c"]


@pytest.mark.long
@simulated
async def test_a_subscriber_resumes_deep_in_the_neighbour_s_topic_after_the_origin_died():
    line = await converged(LINE[:2])
    await line.write("a", 700)
    await line.converge()
    line.kill("c")
    await line.write("a", 700)
    await line.converge()
    line.kill("a")
    await line.start("c")
    await line.converge()

    assert sum(b"/a-" in (r.key or b"") for r in line["c"].records(topics.REPLICA)) == 1_404


@pytest.mark.long
@simulated
async def test_transaction_markers_are_not_mistaken_for_missing_records(monkeypatch):
    monkeypatch.setattr(StateTaker, "on_unit", lambda *_: None)  # a transfer would hide the fault
    line = await federate(LINE)
    await line.start()
    writer = await line["a"].node.log.open_writer("service")
    for _ in range(3):
        await line.write("a", 4, log=writer)
        await line.converge()

    assert any("dwcp-origin-gap" in dict(r.headers) for r in line["d"].records(topics.REPLICA))


@pytest.mark.long
@simulated
async def test_forwarding_resumes_after_a_unit_was_refused(monkeypatch):
    line = await converged(LINE[:2])
    decode = replica_writer.decode_timed

    def damaged_once(session, unit):
        if session.identity.region != "c":
            return decode(session, unit)
        monkeypatch.undo()
        raise BadUnitError("damaged")

    monkeypatch.setattr(replica_writer, "decode_timed", damaged_once)
    await line.write_everywhere()
    await line.converge(within_s=2)
    assert [sender.status.rewinds for sender in line["b"].node.senders] == [0, 1]


@pytest.mark.long
@pytest.mark.parametrize("is_origin_gone", [False, True])
@simulated
async def test_late_joiners_get_entities_whose_records_have_expired(is_origin_gone):
    line = await federate(LINE)
    await line.start("a", "b")
    await line.write("a", 10)
    await line.converge()
    if is_origin_gone:
        line.kill("a")
        await line.sleep(1)
    expire(line["b"], topics.REPLICA)
    await line.start("c", "d")
    await line.converge(within_s=25)

    await line.write("b" if is_origin_gone else "a", 4)
    await line.converge()


@pytest.mark.long
@simulated
async def test_an_origin_that_is_known_but_not_received_names_the_remedy():
    line = await federate(LINE[:2])
    line["c"].configure(gossip={"enabled": False})
    await line.start()
    await line.write("a", 4)
    await line.sleep(10)

    assert (line["b"].entities(), line["c"].entities()) == (line.written, set())
    assert line["c"].origin("a")["state"] == "down"
    assert "`gossip: {enabled: true}` in c" in line["c"].origin("a")["reason"]
    assert "a" in line["c"].node.manager.view.regions
    with pytest.raises(LinkClosedError, match="c does not let b forward"):
        await line["a"].node.remote.offsets("c", 0)


@pytest.mark.long
@simulated
async def test_a_node_restarted_without_links_still_waits_for_every_origin():
    line = await converged(LINE)
    line.kill("a")
    line.kill("b")
    await line.start("a")
    await line.sleep(1)

    assert line["a"].node.manager.view.regions == line["a"].node.manager.view.members == set("abcd")


@simulated
async def test_eviction_is_not_suggested_for_a_linked_peer_that_holds_no_partition_yet():
    pair = await federate(["ab"])
    pair["b"].share([])
    await pair.start()
    await pair.sleep(3)

    assert pair["a"].origin("b")["reason"].startswith("its link is up")


@simulated
async def test_eviction_is_not_suggested_for_a_peer_that_has_yet_to_connect():
    pair = await federate(["ab"])
    pair.cut("a", "b")
    await pair.start()
    await pair.sleep(3)

    assert pair["a"].origin("b")["reason"].startswith("it has not connected to a yet")


@simulated
async def test_no_region_is_told_to_evict_one_that_answers_but_cannot_dial():
    line = await converged(LINE[:2])
    await line["a"].change_peer("join", "b", addresses=["127.0.2.9:7400"])  # no node runs there
    await line.sleep(20)

    assert line["b"].origin("a")["reason"].startswith("a answers, but has no link to this node")
    assert line["c"].origin("a")["state"] == "down"
    assert "evict" not in line["c"].origin("a")["reason"]

    line.kill("a")
    await line.sleep(20)
    assert "answers" not in line["b"].origin("a")["reason"]


@pytest.mark.long
@simulated
async def test_both_ends_of_a_slow_state_transfer_name_it(monkeypatch):
    take = StateTaker.take

    async def take_slowly(taker, *unit):
        await asyncio.sleep(0.25)
        return await take(taker, *unit)

    def reasons(name):
        return [row["reason"] for row in origins_json(pair[name].node.exchange)]

    monkeypatch.setattr(packing, "PARCEL_BYTES", 0)
    monkeypatch.setattr(StateTaker, "take", take_slowly)
    pair = await federate(["ab"])
    await pair.start("a")
    await pair.write("a", 8)
    await pair.sleep(3.5)
    expire(pair["a"], topics.STATE)
    await pair.start("b")
    await pair.sleep(3)
    pair["b"].node.manager.is_leaving = True  # it is too busy to mark the time
    await pair.sleep(25)

    assert all("state transfer from a" in reason for reason in reasons("b")), reasons("b")
    assert all("state transfer to b" in reason for reason in reasons("a")), reasons("a")

    pair["b"].node.manager.is_leaving = False
    await pair.sleep(60)
    assert reasons("a") == reasons("b") == [""]


@pytest.mark.long
@pytest.mark.parametrize(("command", "members"), [("leave", "abcd"), ("evict", "abc")])
@simulated
async def test_a_dead_region_counts_until_its_neighbours_remove_it(command, members):
    line = await converged(LINE)
    manager = line["a"].node.manager
    line.kill("d")
    await line.sleep(3)
    assert "no neighbour receives them" in line["a"].origin("d")["reason"]
    assert "d" in manager.view.regions

    await line["c"].change_peer(command, "d")
    await line.sleep(3)
    assert (manager.view.regions, manager.view.members) == (set("abc"), set(members))


@pytest.mark.long
@simulated
async def test_a_region_that_we_evicted_does_not_come_in_through_a_neighbour():
    line = await converged(LINE[:2])
    await line["c"].change_peer("evict", "a")
    await line.sleep(1)
    later = await line.write("a", 4)
    await line.sleep(8)

    assert later <= line["b"].entities()
    assert later.isdisjoint(line["c"].entities())


@pytest.mark.long
@simulated
async def test_nothing_waits_for_a_region_that_keeps_its_state_and_it_still_forwards():
    line = await federate(LINE)
    line["b"].configure(state={"replicated": False})
    await line.start()
    shared = await line.write("a", 4)
    await line.write("b", 4)
    await line.sleep(12)

    for name in "acd":
        assert line[name].entities() == shared
        assert (
            line[name].node.manager.view.regions
            == line[name].node.manager.view.members
            == set("acd")
        )


@pytest.mark.parametrize(("allowed", "holders"), [("", "a"), ("b", "ab"), ("bc", "abc")])
@simulated
async def test_the_origin_s_residency_holds_on_hops_that_have_no_rule(allowed, holders):
    line = await federate(LINE)
    line["a"].configure(residency={"key_spaces": {"patients": tuple(allowed)}})
    await line.start()
    await line.write("a", 4, "patients")
    public = await line.write("a", 4)
    await line.sleep(8)  # the first comparisons have run

    for name in "bcd":
        assert line[name].entities() == (line.written if name in holders else public)
        assert ("patients/" in str(line[name].records(topics.REPLICA))) == (name in holders)
        assert not line[name].node.digests.contradictions


@simulated
async def test_restricted_changes_take_a_route_that_may_hold_them_or_status_says_why_not():
    ring = await federate(RING)
    ring["a"].configure(residency={"key_spaces": {"patients": ("c", "d")}})
    await ring.start("a", "b", "c")
    await ring.write("a", 8, "patients")
    await ring.sleep(5)
    assert "b may not hold" in ring["c"].origin("a")["reason"]

    await ring.start("d")
    await ring.sleep(5)
    assert (ring["b"].entities(), ring["c"].entities()) == (set(), ring.written)
    assert ring["c"].origin("a")["path"] == list("adc")


@pytest.mark.long
@simulated
async def test_a_far_region_learns_which_log_its_offsets_refer_to():
    line = await converged([*LINE, "de"])

    for name in "bcde":
        with pytest.raises(PeerRefusedError, match="under another name"):
            line[name].node.exchange.histories.check_origin("a", "the id of a recreated topic")


@simulated
async def test_an_unreadable_state_topic_ends_no_session(monkeypatch):
    async def unavailable(*_):
        raise LogUnavailableError("no leader")

    line = await federate(LINE[:2])
    await line.start("a", "b")
    await line.write("b", 4)
    await line.sleep(1)
    monkeypatch.setattr(line["b"].node.log, "end_offsets", unavailable)
    await line.start("c")
    forwarded = await line.write("a", 4)
    await line.sleep(15)
    assert line["c"].entities() == forwarded
    assert "b has sent nothing" in line["c"].origin("b")["reason"]

    monkeypatch.undo()
    await line.converge()
    assert [sender.status.sessions for sender in line["b"].node.senders] == [1, 1]


@pytest.mark.long
@simulated
async def test_an_untrusted_neighbour_cannot_rewrite_a_peer_s_entry():
    line = await federate(LINE[:2])
    line["b"].configure(gossip={"enabled": False})
    await line.start()
    await line.sleep(2)
    wrong = RegionEntry(is_replicated=False).model_dump_json()
    line["c"].node.membership.store.merge(Update("a", 1 << 62, wrong))
    await line.sleep(2)

    assert "a" not in line["c"].node.manager.view.regions
    assert "a" in line["b"].node.manager.view.regions


@simulated
async def test_a_far_region_reports_its_offsets_and_verifies_with_its_neighbour():
    line = await converged(LINE)
    remote, state = line["a"].node.remote, line["d"].node.manager.view.store.partitions[0]
    lost = state.entities.pop(min(state.entities))
    state.buckets[lost.bucket].remove(lost)

    assert (await remote.offsets("d", 0)).keys() == set("abcd")
    with capture_logs() as logged:
        verdict = await remote.verify("d", 0)
    assert [finding["entity"] for finding in verdict["findings"]] == [lost.entity_id]
    (repair,) = [entry for entry in logged if entry["event"] == "state.repaired"]
    assert [finding["entity"] for finding in repair["findings"]] == ["***"]
    line.kill("d")
    await line.sleep(1)
    with pytest.raises(LinkClosedError, match="c has no link from d"):
        await remote.offsets("d", 0)
