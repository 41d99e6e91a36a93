"""Where regions' rules differ, a change that a region may hold arrives, or health says why not."""

import asyncio
from itertools import pairwise

import pytest

from connectors.memory import MemoryLog
from streams.federation.directory import Directory, RegionEntry
from streams.federation.gaps import Gaps, gaps_by_rules, published_gaps
from streams.settings_topic import save_setting
from streams.state.crdt.partition import bucket_of
from streams.state.gossip import leftovers
from streams.state.repair import inventory, refiller
from streams.state.repair.refill import Refill
from streams.topics import MERGED, REPLICA, SETTINGS
from tests.harness.simulated.aged import Aged
from tests.harness.simulated.changing_rules import random_schedule
from tests.harness.simulated.topology import enter, federate, simulated
from tests.harness.web_node import encrypted

ANN = "patients/ann"
BOB = "patients/bob"
MESH = ["ab", "ac", "bc"]


def also(value):
    return pytest.param(value, marks=pytest.mark.long("the same test with its first parameter"))


async def ruled(edges, names="abc", **rules):
    world = await federate(edges, partition_count=1)
    for name, key_spaces in rules.items():
        world[name].configure(residency={"key_spaces": key_spaces})
    await world.start(*names)
    await world.sleep(4)
    return world


async def restart(region, **sections):
    await region.stop()
    region.configure(**sections)
    await region.start()


def causes(region, kind):
    problems = (row for node in region.nodes for row in node.status()["problems"])
    return " ".join(row["cause"] for row in problems if row["kind"] == kind)


def incomplete(region):
    return causes(region, "state_incomplete")


def held(region):
    return causes(region, "restricted_data_held")


@pytest.mark.long
@pytest.mark.parametrize("origin_rules", [{"cards": []}, also({"patients": ["c"]})])
@simulated
async def test_a_stricter_forwarder_stops_at_a_change_that_the_origin_s_link_can_bring(
    origin_rules,
):
    world = await ruled(MESH, a=origin_rules, b={"patients": []})
    c = world["c"]
    world.cut("a", "c")
    await world.write("a", 1, "cards")
    public = await world.write("a")
    await world.until(lambda: public <= c.entities(), 15, "forwarding")
    restricted = await world.write("a", 1, "patients")
    await world.sleep(3)
    assert "residency.key_spaces" in c.origin("a")["reason"]

    world.heal()
    await world.until(lambda: restricted <= c.entities(), 20, "the restricted change")
    assert not incomplete(c)


@simulated
async def test_a_stricter_forwarder_that_is_the_only_way_passes_the_rest_with_a_warning():
    world = await ruled(["ab", "bc"], b={"patients": []})
    assert not incomplete(world["c"])
    await world.write("a", 1, "patients")
    public = await world.write("a")
    await world.sleep(3)

    assert world["c"].entities() == public
    assert "changes of a to patients" in incomplete(world["c"])


@pytest.mark.long("test_a_gap_behind_a_forwarder_that_publishes_none_is_reported")
@simulated
async def test_what_an_older_forwarder_drops_is_reported(monkeypatch):
    monkeypatch.setattr(Directory, "has_path", lambda *_: False)
    world = await ruled(MESH, b={"patients": []})
    world.cut("a", "c")
    await world.write("a", 1, "patients")

    await world.until(lambda: "of a to patients" in incomplete(world["c"]), 10, "the warning")


@pytest.mark.long("test_a_rule_for_another_key_space_does_not_hide_a_forwarded_gap")
@simulated
async def test_a_region_that_a_rule_names_too_late_says_so_and_so_does_one_behind_it(monkeypatch):
    monkeypatch.setattr(refiller, "LEAD_S", 1_000)
    world = await ruled(["ab", "bc"], "ab", a={"patients": []})
    a, b, c = world
    await world.write("a", 1, "patients")
    await world.sleep(1)
    assert not incomplete(b)

    await restart(a, residency={"key_spaces": {"patients": ["b", "c"]}})
    await restart(b)
    await world.sleep(3)
    await c.start()
    await world.sleep(5)

    assert "changes of a to patients" in incomplete(b)
    assert "changes of a to patients" in incomplete(c)


async def put(world, name, by=None):
    await world.produce(name, {"entity": ANN, "document": {"by": by or name}})
    await world.sleep(2)


async def rule(world, names, settle_s=4, **key_spaces):
    for name in names:
        await restart(world[name], residency={"key_spaces": key_spaces})
    await world.sleep(settle_s)


async def ends_with(world, name, document):
    def is_whole():
        return world.documents(name).get(ANN) == document and not incomplete(world[name])

    await world.until(is_whole, 90, "the value, without a warning")


@pytest.mark.long
@simulated
async def test_a_rule_for_another_key_space_does_not_hide_a_forwarded_gap():
    world = await enter(Aged(["ab", "bn"], {name: {"patients": [], "cards": []} for name in "ab"}))
    await world.start(*"ab")
    await world.sleep(3)
    await put(world, "a")
    await rule(world, "a", patients=["a", "b", "n"], cards=[], settle_s=1)
    world.cut("a", "b")
    await rule(world, "bn", patients=["a", "b", "n"], cards=[], settle_s=5)
    assert "changes of a to patients" in incomplete(world["n"])

    world.heal()
    await ends_with(world, "n", {"by": "a"})
    await world.write("a", 1, "cards")
    await world.sleep(3)
    await restart(world["n"])
    await world.sleep(3)
    assert not incomplete(world["n"])


async def replaced(*, has_expired):
    world = await enter(Aged(["ab", "bn"], {name: {"patients": ["a", "b"]} for name in "ab"}))
    await world.start(*"ab")
    await world.sleep(3)
    await put(world, "a")
    world.kill("a")
    await world["b"].change_peer("evict", "a")
    if has_expired:
        await world.expire_logs()
    await rule(world, "bn", patients=["b", "n"])
    await world.sleep(8)
    return world


@pytest.mark.long
@pytest.mark.parametrize("has_expired", [True, also(value=False)])
@simulated
async def test_a_replacement_warns_of_an_evicted_region_s_writes_until_they_are_written_again(
    has_expired,
):
    world = await replaced(has_expired=has_expired)
    assert ANN not in world.documents("n")
    assert "changes of a to patients" in incomplete(world["n"])
    assert not incomplete(world["b"])

    await put(world, "b", by="a")
    await ends_with(world, "n", {"by": "a"})


@simulated
async def test_an_operator_can_accept_that_an_evicted_region_s_changes_are_missing():
    world = await replaced(has_expired=True)
    await world["n"].change_peer("evict", "a")
    assert incomplete(world["n"])

    await world["n"].change_peer("evict", "a", accept_missing=True)
    await restart(world["n"])
    await world.sleep(3)

    assert not incomplete(world["n"])


@pytest.mark.long
@pytest.mark.parametrize("remedy", ["write again", also("equal rules")])
@simulated
async def test_a_giver_s_own_write_that_a_forbidden_one_replaced_is_reported(remedy):
    world = await enter(Aged(["ab", "bn"], {"a": {"patients": ["b"]}}))
    await world.start(*"ab")
    await world.sleep(3)
    await put(world, "b")
    await put(world, "a")
    await world.expire_logs()
    await world["n"].start()
    await world.sleep(10)
    assert ANN not in world.documents("n")
    assert "changes of b to patients" in incomplete(world["n"])

    if remedy == "write again":
        await put(world, "b", by="a")
    else:
        await rule(world, "abn", patients=["a", "b", "n"])
    await ends_with(world, "n", {"by": "a"})


@pytest.mark.parametrize("is_old", [False, also(value=True)])
@simulated
async def test_a_looser_rule_brings_earlier_changes_while_writes_go_on(is_old):
    world = await enter(Aged(["ab"], {}, partition_count=2, is_old=is_old))
    world["b"].share([0], [1])
    await world.produce("a", {"entity": ANN, "add": {"/n": 1}, "insert": {"/tags": ["x", "y"]}})
    await world.produce("a", {"entity": "patients/gone", "document": {}})
    await world.start()
    await world.sleep(4)
    await rule(world, "a", patients=[])
    await world.produce("a", {"entity": ANN, "add": {"/n": 10}, "discard": {"/tags": ["x"]}})
    await world.produce("a", {"entity": "patients/gone", "document": None})
    await world.sleep(1)
    await rule(world, "a", settle_s=0, patients=["b"])
    for _ in range(10):
        for name in "ab":
            await world.produce(name, {"entity": ANN, "add": {"/n": 100}})
        await world.sleep(0.5)

    await ends_with(world, "b", {"n": 2_011, "tags": ["y"]})
    world.kill("b")
    await world["b"].start()
    await world.sleep(3)
    assert world.documents("b") == world.documents("a") == {ANN: {"n": 2_011, "tags": ["y"]}}
    assert not incomplete(world["b"])


@pytest.mark.long("test_anti_entropy_revives_nothing_after_a_rule_is_removed")
@simulated
async def test_after_a_removed_rule_no_repair_undoes_the_changes_that_it_withheld():
    world = await enter(Aged(["ab"], {}))
    await world.start()
    await world.sleep(3)
    await world.produce("a", {"entity": ANN, "insert": {"/tags": ["x", "y"]}})
    await world.sleep(1)
    await rule(world, "a", settle_s=0, patients=[])
    await world.produce("a", {"entity": ANN, "discard": {"/tags": ["x"]}})
    await world.sleep(2)
    world["a"].settings["residency"] = {}
    await restart(world["a"])
    await world.sleep(10)

    assert world.documents("a") == world.documents("b") == {ANN: {"tags": ["y"]}}
    assert not incomplete(world["b"])
    assert not world["b"].node.exchange.must_not_compare("a", 0)


@pytest.mark.long("test_anti_entropy_revives_nothing_after_a_rule_is_removed")
@simulated
async def test_a_refill_restores_no_member_that_was_discarded_unheard():
    world = await enter(Aged(["ab"], {}))
    await world.start()
    await world.sleep(3)
    await world.produce("b", {"entity": ANN, "insert": {"/tags": ["x", "y"]}})
    await world.sleep(1)
    await rule(world, "ab", patients=[])
    async with world["a"].client() as dwcp:
        await dwcp.discard(ANN, {"/tags": ["x"]})
    await rule(world, "ab", settle_s=8, patients=["a", "b"])
    assert world.documents("a") == {ANN: {"tags": ["y"]}}
    assert incomplete(world["b"])

    async with world["b"].client() as dwcp:
        await dwcp.discard(ANN, {"/tags": ["x"]})
    await ends_with(world, "b", {"tags": ["y"]})


@simulated
async def test_clear_text_arrives_once_it_is_no_longer_withheld(tmp_path):
    world = await enter(Aged(["ab"], {name: {"patients": ["a", "b"]} for name in "ab"}))
    world["a"].configure(**encrypted(tmp_path, "patients"))
    await world.start()
    await world.sleep(3)
    await put(world, "a")
    assert not world.documents("b")
    assert not incomplete(world["b"])

    await world["a"].stop()
    world["a"].configure(encryption={"key_spaces": []})
    await world["a"].start()
    await ends_with(world, "b", {"by": "a"})


@simulated
async def test_a_region_s_own_rule_withholds_nothing_that_it_reads_from_a_peer_s_kafka():
    world = await enter(Aged(["ab"], {"a": {"patients": ["b"]}, "b": {"patients": ["a"]}}))
    world["b"].reads_kafka_of = ("a",)
    await world.start()
    await world.sleep(3)
    world.cut("a", "b")
    await put(world, "a")

    await ends_with(world, "b", {"by": "a"})


@pytest.mark.long("test_gaps_that_an_earlier_release_stored_revive_nothing")
@simulated
async def test_gaps_that_were_stored_without_times_are_refilled():
    world = await enter(Aged(["ab"], {"a": {"patients": []}}))
    await world.start()
    await world.sleep(3)
    await put(world, "a")
    await world["b"].stop()
    await rule(world, "a", patients=["b"])
    _, stamp, entry = world["a"].node.membership.directory.updates["a"]
    gaps = {"key_spaces": ["patients"], "missed": ["patients"]}
    stored = {"stamp": stamp, "entry": entry, "gaps": gaps}
    log = MemoryLog(world["b"].cluster)
    world["b"].cluster.truncate(SETTINGS, 0, world["b"].cluster.offsets(SETTINGS)[0][1])
    await save_setting(log, "directory/a", stored)
    await world["b"].start()
    await ends_with(world, "b", {"by": "a"})


@pytest.mark.long("the other tests of this file")
@pytest.mark.parametrize("seed", [0, 1, 21])
async def test_no_region_lacks_a_change_silently(seed):
    await random_schedule(seed)


@simulated
async def test_a_region_names_what_it_may_no_longer_hold_until_it_drops_that():
    world = await enter(Aged(["ab"], {}, partition_count=2))
    b = world["b"]
    await world.start()
    await world.sleep(3)
    theirs, own = await world.write("a", 3, "patients"), await world.write("b", 2, "patients")
    for name in "ab":
        await world.produce(name, {"entity": ANN, "add": {f"/{name}": 1}})
    await world.sleep(1)
    await rule(world, "ab", patients=["a"])
    assert held(b) == (
        "this node holds values that a wrote to patients, which residency.key_spaces of a keeps "
        "from b (entities: 4)"
    )
    assert not held(world["a"])

    await restart(b, state={"drop_excluded": ["patients"]})
    await world.sleep(8)
    await b.node.snapshot()
    published = {record.key.decode(): record.value for record in b.records(MERGED) if record.key}
    assert all(published[entity_id] is None for entity_id in theirs)
    world.kill("b")
    await restart(b, state={"drop_excluded": []})
    await world.sleep(4)
    assert b.entities() == {*own, ANN}
    assert world.documents("b")[ANN] == {"b": 1}
    assert not held(b)
    assert not incomplete(b)
    assert world["a"].entities() == {*own, *theirs, ANN}

    await rule(world, "ab", patients=["a", "b"])
    await ends_with(world, "b", {"a": 1, "b": 1})
    assert b.entities() == world["a"].entities()


@pytest.mark.long
@simulated
async def test_clear_text_that_came_before_it_was_withheld_is_named(tmp_path):
    world = await enter(Aged(["ab"], {}))
    await world.start()
    await world.sleep(3)
    await put(world, "a")
    await restart(world["a"], **encrypted(tmp_path, "patients"))
    async with world["a"].client() as dwcp:
        await dwcp.put("patients/encrypted", {"name": "Bob"})
    await world.sleep(4)
    assert "clear text that a wrote to patients" in held(world["b"])
    assert "(entities: 1)" in held(world["b"])

    async with world["a"].client() as dwcp:
        await dwcp.put(ANN, {"by": "a"})
    await world.until(lambda: not held(world["b"]), 10, "the end of the warning")


async def withdrawn(*, has_written=True):
    """Return a world in which a has stopped replicating, and n has not started yet."""
    world = await enter(Aged(["ab", "bn"], {}))
    await world.start(*"ab")
    await world.sleep(3)
    await put(world, "b")
    await world.produce("b", {"entity": "vm/b", "document": {}})
    if has_written:
        await put(world, "a")
        await world.produce("a", {"entity": "secret/1", "document": {}})
        await world.sleep(1)
    await restart(world["a"], state={"replicated": False})
    await world.sleep(3)
    return world


@pytest.mark.parametrize("has_expired", [False, True])
@simulated
async def test_a_neighbour_passes_nothing_on_of_a_region_that_has_stopped_replicating(
    has_expired, monkeypatch
):
    described = []
    monkeypatch.setattr(inventory.Inventory, "describe", described.append)
    world = await withdrawn()
    n = world["n"]
    if has_expired:
        await world.expire_logs()
    await n.start()
    await world.sleep(8)

    assert world.documents("n") == {"vm/b": {}} | ({} if has_expired else {ANN: {"by": "b"}})
    assert b"secret" not in repr(n.records(REPLICA)).encode()
    assert not described
    assert ("state.replicated: false" in incomplete(n)) == has_expired
    assert not causes(n, "no_route")
    assert "state.replicated" in world["b"].node.membership.residencies()["a"].state_refusal("n")
    assert world["b"].node.digests.peers["a"].fingerprint == 0
    monkeypatch.undo()

    await restart(world["a"], state={"replicated": True})
    await ends_with(world, "n", {"by": "a"})
    await world.until(lambda: "secret/1" in n.entities(), 10, "the rest")
    assert not any(region.node.digests.contradictions for region in world)


@pytest.mark.long("the test of a region that has stopped replicating")
@simulated
async def test_a_private_region_that_never_wrote_holds_nothing_back():
    world = await withdrawn(has_written=False)
    await world.expire_logs()
    await world["n"].start()
    await world.sleep(15)

    assert world.documents("n") == world.documents("b")
    assert not world["b"].node.membership.residencies()["a"].state_refusal("n")
    assert not world["b"].node.exchange.must_not_compare("n", 0)
    assert not incomplete(world["n"])


def test_withheld_clear_text_neither_hides_an_earlier_gap_nor_opens_it_again():
    directory, noted = Directory(), Gaps()
    strict = RegionEntry(key_spaces={"patients": ()}, clear_text=("patients",))
    loose = strict.model_copy(update={"key_spaces": {"patients": ("b",)}})
    for time_ms, (earlier, entry) in enumerate(pairwise([None, strict, loose, loose])):
        noted = noted.join(gaps_by_rules("b", earlier, entry, noted, time_ms))
    directory.announce("a", loose, 2)

    assert published_gaps("b", directory, {"a": noted}) == {"patients": 1}


@pytest.mark.long("test_anti_entropy_revives_nothing_after_a_rule_is_removed")
@simulated
async def test_a_removed_rule_degrades_no_region_while_the_refill_is_on_its_way():
    world = await enter(Aged(["ab"], {"a": {"patients": []}}))
    await world.start()
    await world.sleep(3)
    await put(world, "a")
    world["a"].settings["residency"] = {}
    await restart(world["a"])
    await ends_with(world, "b", {"by": "a"})
    await world.sleep(3)

    assert [causes(region, "state_differed") for region in world] == ["", ""]


@pytest.mark.long
@simulated
async def test_dropping_excluded_values_restores_nothing_that_their_writer_removed():
    world = await enter(Aged(["ab"], {}))
    await world.start()
    await world.sleep(3)
    await world.produce("b", {"entity": "patients/bob", "document": {"name": "Bob", "ward": 1}})
    for name in "ab":
        await world.produce(name, {"entity": ANN, "add": {"/n": 1}})
    await world.sleep(1)
    await world.produce("a", {"entity": ANN, "document": None})
    await world.produce("a", {"entity": "patients/bob", "remove": ["/name"], "patch": {"/x": 1}})
    await world.sleep(1)
    await rule(world, "a", settle_s=1, patients=[])
    await restart(world["b"], state={"drop_excluded": ["patients"]})
    await world.sleep(3)

    assert world.documents("b") == {"patients/bob": {"ward": 1}}
    assert not held(world["b"])


@pytest.mark.long("test_anti_entropy_revives_nothing_after_a_rule_is_removed")
@simulated
async def test_a_refill_revives_no_entity_whose_tombstone_was_collected(monkeypatch):
    world = await enter(Aged(["ab"], {}))
    await world.start()
    await world.sleep(3)
    await put(world, "a")
    await rule(world, "ab", settle_s=1, patients=[])
    await world.produce("b", {"entity": ANN, "document": None})
    await world.produce("a", {"entity": "patients/bob", "document": {}})
    monkeypatch.setattr("streams.state.crdt.partition.AGE_MS_MAX", 500)
    await world.sleep(5)
    partition = world["b"].node.manager.active[0]
    partition.cleaner.collect(bucket_of(ANN))
    assert ANN not in partition.state.entities
    await partition.snapshot()

    await rule(world, "ab", settle_s=15, patients=["a", "b"])
    assert world.documents("b") == {"patients/bob": {}}
    assert incomplete(world["a"])

    await world.produce("a", {"entity": ANN, "document": None})
    await ends_with(world, "a", None)
    await ends_with(world, "b", None)


@pytest.mark.long("test_anti_entropy_revives_nothing_after_a_rule_is_removed")
@pytest.mark.parametrize("is_collected", [False, True])
@simulated
async def test_a_refill_restores_no_member_of_a_set_that_was_emptied(is_collected):
    world = await enter(Aged(["ab"], {}))
    await world.start()
    await world.sleep(3)
    await world.produce("a", {"entity": ANN, "insert": {"/tags": ["x"]}})
    await world.sleep(1)
    await rule(world, "ab", settle_s=1, patients=[])
    for document in (None, {"by": "b"}):
        await world.produce("b", {"entity": ANN, "document": document})
        await world.sleep(1)
    if is_collected:
        world["b"].node.manager.active[0].cleaner.collect(bucket_of(ANN))
        await world["b"].node.snapshot()

    await rule(world, "ab", settle_s=15, patients=["a", "b"])
    assert world.documents("b") == {ANN: {"by": "b"}}
    assert incomplete(world["a"])

    await world.produce("a", {"entity": ANN, "document": None})
    await world.sleep(1)
    await put(world, "a")
    for name in "ab":
        await ends_with(world, name, {"by": "a"})


@pytest.mark.long("test_a_looser_rule_brings_earlier_changes_while_writes_go_on")
@simulated
async def test_a_refill_brings_the_delete_of_an_entity_with_a_lifetime():
    world = await enter(Aged(["ab"], {}))
    await world.start()
    await world.sleep(3)
    await world.produce("a", {"entity": ANN, "document": {}, "ttl_s": 3_000})
    await world.sleep(1)
    await rule(world, "ab", settle_s=1, patients=[])
    await world.produce("b", {"entity": ANN, "document": None})
    for name in "ab":  # as an erasure does
        await world.produce(name, {"entity": "patients/bob", "document": None})
    await world.sleep(2)
    await rule(world, "ab", settle_s=8, patients=["a", "b"])

    assert world.documents("a") == world.documents("b") == {}
    assert [incomplete(region) for region in world] == ["", ""]


@pytest.mark.long("the tests of an evicted region's replacement")
@pytest.mark.parametrize(("first", "later"), [(["n"], ["n"]), ([], ["b", "n"])])
@simulated
async def test_no_warning_asks_for_what_only_an_evicted_region_could_hold(first, later):
    world = await enter(Aged(["ab", "bn"], {name: {"patients": first} for name in "ab"}))
    await world.start(*"ab")
    await world.sleep(3)
    await world.write("a")
    await world.sleep(1)
    world.kill("a")
    await world["b"].change_peer("evict", "a")
    await world.expire_logs()
    await rule(world, "bn", settle_s=8, patients=later)

    assert world["n"].entities() == world["b"].entities() != set()
    assert [incomplete(world[name]) for name in "bn"] == ["", ""]


@pytest.mark.long("the tests of an evicted region's replacement")
@simulated
async def test_a_region_without_replicated_state_does_not_decide_what_another_should_hold():
    world = await enter(
        Aged(["ab", "bc", "cn"], {name: {"patients": ["a", "b"]} for name in "abc"})
    )
    world["n"].configure(state={"replicated": False})
    await world.start()
    await world.sleep(4)
    world.kill("a")
    await world["b"].change_peer("evict", "a")
    await world.sleep(4)

    assert [incomplete(world[name]) for name in "bcn"] == ["", "", ""]


@simulated
async def test_a_refill_lets_other_work_run_between_buckets(monkeypatch):
    """A small parcel covers all buckets, however much the region itself holds in them."""
    loop, join, turn, sizes = asyncio.get_running_loop(), Refill.join, [], []

    def counted(self, bucket, records):
        loop.call_soon(turn.clear)
        turn.append(bucket)
        sizes.append(len(turn))
        return join(self, bucket, records)

    monkeypatch.setattr(Refill, "join", counted)
    world = await enter(Aged(["ab"], {"a": {"patients": []}}))
    await world.start()
    await world.sleep(3)
    await put(world, "a")
    await rule(world, "a", patients=["b"])
    await ends_with(world, "b", {"by": "a"})

    assert max(sizes) == 1


async def removed_unheard(monkeypatch, rule_regions="ab", edges=("ab",)):
    """Return a world in which b has removed an entity and a member, and has no trace of either."""
    world = await enter(Aged(edges, {}))
    await world.start(*"ab")
    await world.sleep(3)
    await put(world, "a")
    await world.produce("a", {"entity": BOB, "insert": {"/tags": ["x"]}})
    await world.sleep(0.5)
    await rule(world, rule_regions, settle_s=1, patients=[])
    for entity_id, document in ((ANN, None), (BOB, None), (BOB, {})):
        await world.produce("b", {"entity": entity_id, "document": document})
        await world.sleep(0.2)
    monkeypatch.setattr("streams.state.crdt.partition.AGE_MS_MAX", 500)
    await world.sleep(3)
    partition = world["b"].node.manager.active[0]
    for entity_id in (ANN, BOB):
        partition.state.collect(bucket_of(entity_id), "ab")
    assert ANN not in partition.state.entities
    await partition.snapshot()
    return world


@pytest.mark.parametrize("rule_regions", ["ab", also("b")])
@simulated
async def test_anti_entropy_revives_nothing_after_a_rule_is_removed(monkeypatch, rule_regions):
    monkeypatch.setattr(leftovers, "PATIENCE_S", 1)
    world = await removed_unheard(monkeypatch, rule_regions)
    await world.write("a")
    for name in "ab":
        world[name].settings["residency"] = {}
        await restart(world[name])
    await world.sleep(7)
    for name in "ab":
        (verdict,) = await world[name].node.module("links").exchange.verifier.verify()
        assert (verdict["partitions"], verdict["repaired"]) == ([0], 0)

    assert world.documents("b").keys() == {BOB, *world.written}
    assert world.documents("b")[BOB] == {}
    assert "changes of b to patients" in incomplete(world["a"])
    assert [causes(world[name], "state_differed") for name in "ab"] == ["", ""]

    for entity_id in (ANN, BOB):
        await world.produce("a", {"entity": entity_id, "document": None})
    for name in "ab":
        await ends_with(world, name, None)


@pytest.mark.parametrize(
    "stored_gaps", [{"key_spaces": ["patients"], "missed": ["patients"]}, also(None)]
)
@simulated
async def test_gaps_that_an_earlier_release_stored_revive_nothing(monkeypatch, stored_gaps):
    world = await removed_unheard(monkeypatch)
    for name, other in ("ab", "ba"):
        _, stamp, entry = world[name].node.membership.directory.updates[other]
        await world[name].stop()
        cluster = world[name].cluster
        cluster.truncate(SETTINGS, 0, cluster.offsets(SETTINGS)[0][1])
        stored = {"stamp": stamp, "entry": entry} | ({"gaps": stored_gaps} if stored_gaps else {})
        await save_setting(MemoryLog(cluster), f"directory/{other}", stored)
    await world.produce("a", {"entity": "patients/new", "insert": {"/tags": ["y"]}})
    await world.start(*"ab")
    await world.sleep(3)
    await rule(world, "ab", settle_s=7, patients=["a", "b"])

    assert world.documents("b") == {BOB: {}, "patients/new": {"tags": ["y"]}}
    assert incomplete(world["a"])


@pytest.mark.long("test_anti_entropy_revives_nothing_after_a_rule_is_removed")
@simulated
async def test_a_region_that_took_its_state_from_one_with_gaps_revives_no_entity(monkeypatch):
    world = await removed_unheard(monkeypatch, edges=["ab", "an", "bn"])
    await world.expire_logs()
    await world["a"].stop()
    await rule(world, "bn", settle_s=0, patients=["a", "b", "n"])
    await world.until(lambda: BOB in world.documents("n"), 20, "the transfer")
    world.cut("a", "b")
    await rule(world, "a", settle_s=10, patients=["a", "b", "n"])

    assert ANN not in world.documents("n")
    assert "changes of a to patients" in incomplete(world["n"])


async def discarded_unheard(edges, *, is_followed):
    """Return a world in which b has discarded x. With a later insert, the set names only a."""
    world = await enter(Aged(edges, {}))
    await world.start(*"ab")
    await world.sleep(1)
    await world.produce("a", {"entity": BOB, "insert": {"/tags": ["x"]}})
    await put(world, "b")
    await rule(world, "b", settle_s=1, patients=[])
    async with world["b"].client() as dwcp:
        await dwcp.discard(BOB, {"/tags": ["x"]})
    await world.sleep(0.5)
    if is_followed:
        await world.produce("a", {"entity": BOB, "insert": {"/tags": ["y"]}})
        await world.sleep(0.5)
    return world


def tags(world, name):
    return world.documents(name).get(BOB, {}).get("tags", [])


@simulated
async def test_a_refill_restores_no_member_whose_discard_an_insert_has_followed():
    world = await discarded_unheard(["ab"], is_followed=True)
    await rule(world, "a", settle_s=1, patients=[])
    await rule(world, "ab", settle_s=9, patients=["a", "b"])
    assert tags(world, "b") == ["y"]
    assert incomplete(world["a"])

    async with world["a"].client() as dwcp:
        await dwcp.discard(BOB, {"/tags": ["x"]})
    for name in "ab":
        await ends_with(world, name, {"by": "b"})
        assert tags(world, name) == ["y"]


async def joined_without_a(world, allowed_by_a):
    await rule(world, "a", settle_s=1, patients=allowed_by_a)
    await world.expire_logs()
    await world["a"].stop()
    await rule(world, "bn", settle_s=0, patients=["a", "b", "n"])
    await world.until(lambda: ANN in world.documents("n"), 20, "the transfer")
    await world.sleep(10)
    world.cut("a", "b")
    await rule(world, "a", settle_s=10, patients=["a", "b", "n"])


@pytest.mark.long("test_a_refill_restores_no_member_whose_discard_an_insert_has_followed")
@simulated
async def test_a_region_that_took_its_state_from_one_with_gaps_revives_no_member():
    world = await discarded_unheard(["ab", "an", "bn"], is_followed=True)
    await joined_without_a(world, [])
    assert "x" not in tags(world, "n")
    assert incomplete(world["n"])

    world.heal()
    await world.sleep(15)
    assert "x" not in tags(world, "b") + tags(world, "n")

    async with world["a"].client() as dwcp:
        await dwcp.discard(BOB, {"/tags": ["x"]})
    for name in "abn":
        await ends_with(world, name, {"by": "b"})
        assert tags(world, name) == ["y"]


@pytest.mark.long("test_a_refill_restores_no_member_whose_discard_an_insert_has_followed")
@simulated
async def test_a_region_that_took_an_insert_and_its_discard_from_two_givers_warns():
    world = await discarded_unheard(["ab", "an", "bn"], is_followed=False)
    await joined_without_a(world, ["a", "n"])
    assert "changes of b to patients" in incomplete(world["n"])

    world.heal()
    await world.sleep(15)
    assert tags(world, "b") == []

    async with world["a"].client() as dwcp:
        await dwcp.discard(BOB, {"/tags": ["x"]})
    for name in "abn":
        await ends_with(world, name, {"by": "b"})
        assert tags(world, name) == []
