"""A region that comes after the logs have expired gets all that it may hold, and nothing else."""

import asyncio
from collections import defaultdict

import pytest

from schemas.absence import Absence
from streams import topics
from streams.state.repair import packing, refiller, taker
from streams.state.repair.progress import Cause
from tests.harness.residency_model import Written
from tests.harness.simulated.aged import Aged
from tests.harness.simulated.nodes.nat import Nat, certify
from tests.harness.simulated.topology import enter, simulated
from tests.harness.virtual_time import OWNER
from tests.harness.web_node import encrypted

MESH = ["ab", "an", "bn"]
ONLY_TO_NEW = {name: {"patients": ["n"], "cards": []} for name in "abn"}


@pytest.fixture
def wire(monkeypatch):
    """All that transfers bring each region, decompressed."""
    received, decode = defaultdict(bytes), taker.decode_blob

    def record(*arguments):
        blob = decode(*arguments)
        received[OWNER.get().region.name] += blob.content
        return blob

    monkeypatch.setattr(taker, "decode_blob", record)
    return received


async def aged(*arguments, **options):
    world = await enter(Aged(*arguments, **options))
    await world.age()
    return world


@pytest.mark.long
@pytest.mark.parametrize(
    ("rules", "is_old"),
    [
        (ONLY_TO_NEW, True),
        (ONLY_TO_NEW, False),
        ({"a": {"patients": ["b"]}, "b": {"cards": ["a"]}}, False),
        ({"n": {"patients": []}}, True),
    ],
)
@simulated
async def test_a_region_of_two_nodes_is_added_under_writes(wire, rules, is_old):
    world = await aged(MESH, rules, partition_count=2, is_old=is_old)
    world["n"].share([0], [1])
    await world.start("n")
    for _ in range(6):
        await world.write_round("ab")
        await world.sleep(0.3)

    await world.agree(wire, "abn")


@pytest.mark.long
@pytest.mark.parametrize("edge", "na", ids=["taker", "giver"])
@simulated
async def test_state_is_transferred_if_one_side_can_only_dial_out(wire, edge):
    world = await enter(Aged(MESH, ONLY_TO_NEW))
    certify(world)
    nat = Nat(world[edge])
    await world.age()
    await world.start("n")

    await world.agree(wire, "abn")
    assert nat.dropped_count == 0


@pytest.mark.long
@simulated
async def test_what_the_first_giver_lacks_is_awaited_across_a_restart(wire):
    world = await aged(MESH, ONLY_TO_NEW)
    world.cut("a", "n")
    await world["n"].start()
    assert (await world.blocked("a")).key_spaces == ("patients",)
    await world.restart("n")
    assert (await world.blocked("a")).remedy == "link with a"
    assert "b lacks or withholds changes to patients" in world["n"].origin("a")["reason"]

    world.heal()
    await world.agree(wire)


@pytest.mark.long
@simulated
async def test_a_log_that_has_not_expired_fills_the_rest_and_counts_nothing_twice(wire):
    world = await enter(Aged(MESH, ONLY_TO_NEW))
    await asyncio.gather(world["a"].start(), world["b"].start())
    await world.write_round()
    await world.sleep(3)
    world.kill("a")
    await world.expire_logs()
    await world["n"].start()
    await world.blocked("a")
    await world.restart("n")

    await world["a"].start()
    await world.agree(wire)


@pytest.mark.long_except("n")
@pytest.mark.parametrize("victim", "an")
@simulated
async def test_a_machine_falls_silent_midway(wire, monkeypatch, victim):
    monkeypatch.setattr(packing, "PARCEL_BYTES", 1)
    monkeypatch.setattr(taker, "SAVED_BYTES", 2_000)
    world = await aged(MESH, ONLY_TO_NEW)
    await world.start("n")
    giving = world["a"].node.exchange.transfers.giving
    await world.until(lambda: giving() and giving()[0].buckets_left < 50, 20, "progress")
    assert (await world["n"].node.read("/status"))["taking_state"][0]["peer"] == "a"
    assert (await world["a"].node.read("/federation"))["giving_state"][0]["peer"] == "n"
    world[victim].node.unplug()
    world.kill(victim)
    await world.write_round("b")
    await world.sleep(5)

    await world[victim].start()
    await world.agree(wire)


@pytest.mark.long
@simulated
async def test_a_returning_region_keeps_what_never_left_it(wire):
    world = await aged(MESH, ONLY_TO_NEW)
    world.kill("a")
    await world.write_round()
    await world.expire_logs()

    await world["a"].start()
    await world.agree(wire, "a")


@simulated
async def test_a_replacement_waits_for_the_last_holder_but_not_for_what_is_lost(wire):
    rules = {name: {"patients": ["a", "n"], "cards": ["n"]} for name in "abx"}
    world = await aged([*MESH, "ax", "bx"], rules)
    world.kill("x")
    for name in "ab":
        await world[name].change_peer("evict", "x")
    world.model.history = [w for w in world.model.history if w[:2] != ("cards", "x")]
    world.cut("a", "n")
    await world["n"].start()
    assert (await world.blocked("x")).remedy == "link with a"

    world.heal()
    await world.sleep(20)
    await world.agree(wire)


@pytest.mark.long
@simulated
async def test_two_regions_do_not_wait_for_each_other_s_copy_of_what_is_lost(wire):
    world = await enter(Aged([*MESH, "ax", "bx"], {"x": {"patients": ["a", "n"]}}))
    world.cut("a", "x")
    await world.age()
    world.kill("x")
    for name in "ab":
        await world[name].change_peer("evict", "x")
    world.model.history = [w for w in world.model.history if w[:2] != ("patients", "x")]

    await world["n"].start()
    await world.sleep(25)
    await world.agree(wire, "an")


@simulated
async def test_a_giver_remembers_what_an_earlier_rule_kept_from_it(wire, monkeypatch):
    monkeypatch.setattr(refiller, "LEAD_S", 1_000)
    world = await aged(MESH, {"a": {"patients": []}})
    world.model.rules["a"] = {"patients": ["b", "n"]}
    world["a"].configure(residency={"key_spaces": world.model.rules["a"]})
    await world.restart("a")
    await world.write_round()
    await world.expire_logs()
    await world.restart("b")
    world.cut("a", "n")
    await world["n"].start()
    assert (await world.blocked("a")).cause is Cause.LACKING

    world.heal()
    await world.agree(wire)


@pytest.mark.long
@simulated
async def test_a_slow_transfer_is_not_overtaken_by_a_forwarder_that_withholds(wire, monkeypatch):
    async def take_slowly(*arguments, take=taker.StateTaker.take):
        await asyncio.sleep(4)
        return await take(*arguments)

    monkeypatch.setattr(taker.StateTaker, "take", take_slowly)
    world = await enter(Aged(MESH, {"a": {"patients": []}}))
    await world.start("a", "b")
    await world.write_round()
    await world.expire_logs([topics.STATE])

    await world["n"].start()
    await world.agree(wire)


@simulated
async def test_a_write_that_one_giver_lost_to_a_forbidden_one_comes_from_its_origin():
    world = await overwritten(["ab", "bc", "bn", "cn"])

    assert world.documents("n")["patients/ann"] == {"by": "c"}


@pytest.mark.long
@simulated
async def test_a_silent_origin_is_awaited_if_the_giver_may_have_lost_its_write():
    world = await overwritten(["ab", "bc", "bn", "cn"], cut="cn")
    assert (await world.blocked("b")).regions == ("c",)

    world.heal()
    await world.sleep(25)
    assert world.documents("n")["patients/ann"] == {"by": "c"}
    assert [row["kind"] for row in world["n"].node.status()["problems"]] == ["restrictions_differ"]


@pytest.mark.long
@simulated
async def test_a_write_that_never_reached_the_new_region_is_not_erased_by_its_state():
    world = await overwritten(["ab", "bc", "bn"])
    assert "patients/ann" not in world.documents("n")
    assert "changes of c to patients" in str(world["n"].node.status()["problems"])
    world.kill("b")
    await world.produce("n", {"entity": "vm/new", "document": {}})
    await world.expire_logs()
    for name, peer in ("cn", "nc"):
        await world[name].change_peer("join", peer, addresses=world[peer].link_addresses)
    await world.until(lambda: "vm/new" in world.documents("c"), 20, "transfer")

    assert world.documents("c")["patients/ann"] == {"by": "c"}


@simulated
async def test_a_key_space_waits_while_a_discard_is_ahead_of_its_insert_at_the_giver():
    world = await enter(Aged(["ab", "bx", "bn"], {"x": {"patients": ["a", "b"]}}))
    await world.start(*"abx")
    await world.sleep(3)
    world.cut("a", "b")
    await world.produce("a", {"entity": "patients/ann", "insert": {"/tags": ["kept", "gone"]}})
    seen = [{"region": "a", "offset": world["a"].cluster.offsets(topics.STATE)[0][1]}]
    await world.produce("b", {"entity": "patients/ann", "discard": {"/tags": ["gone"]}}, seen=seen)
    await world.expire_logs()
    await world["n"].start()
    assert (await world.blocked("b")).cause is Cause.POSTPONED

    world.heal()
    await world.until(lambda: world.documents("n"), 50, "transfer")
    assert world.documents("n") == {"patients/ann": {"tags": ["kept"]}}


async def overwritten(edges, cut=None):
    world = await enter(Aged(edges, {"a": {"patients": ["b"]}}))
    await world.start(*"abc")
    for name in "ca":
        await world.produce(name, {"entity": "patients/ann", "document": {"by": name}})
        await world.sleep(1)
    await world.expire_logs()
    if cut:
        world.cut(*cut)
    await world["n"].start()
    await world.sleep(12)
    return world


@pytest.mark.long
@simulated
async def test_a_rule_that_is_tightened_midway_holds_for_the_rest(wire, monkeypatch):
    monkeypatch.setattr(packing, "PARCEL_BYTES", 0)
    world = await aged(["ab", "bn"], {})
    await world.start("n")
    await world.until(world["b"].node.exchange.transfers.giving, 20, "transfer")
    world["a"].configure(residency={"key_spaces": {"wards": ["b"]}})
    await world.restart("a")
    await world.write("a", 100, "wards")
    await world.until(lambda: world.written <= world["b"].entities(), 5, "replication")
    assert world["n"].node.exchange.transfers.taking()

    await world.agree(wire)
    assert b"wards/" not in wire["n"]


@simulated
async def test_nothing_is_taken_until_every_origin_s_rules_are_known(wire):
    world = await aged(MESH, {"a": {"patients": ["b", "n"]}})
    world.kill("a")
    world["n"].configure(gossip={"enabled": False})
    await world["n"].start()
    assert (await world.blocked("b"))[:3] == (Cause.UNKNOWN_RULES, "b", ("a",))
    assert not world.documents("n")

    await world["n"].change_peer("evict", "a")
    await world.agree(wire)


@simulated
async def test_encrypted_entities_arrive_readable_and_clear_text_does_not(wire, tmp_path):
    world = await enter(Aged(["an"], {}))
    for region in world:
        region.configure(**encrypted(tmp_path, "patients"))
    await world["a"].start()
    async with world["a"].client() as dwcp:
        await dwcp.put("patients/1", {"name": "secret"}, ttl_s=600, idempotency_key="secret")
        await dwcp.patch("patients/1", {"/ward/bed": "secret"})
    await world.produce("a", {"entity": "patients/secret", "document": {"name": "Bob"}})
    await world.expire_logs()
    await world["n"].start()
    await world.sleep(6)

    async with world["n"].client() as dwcp:
        entity = await dwcp.get("patients/1")
    assert entity.document == {"name": "secret", "ward": {"bed": "secret"}}
    assert b"patients/1" in wire["n"]
    assert b"secret" not in wire["n"]


@pytest.mark.long
@simulated
async def test_an_overdue_entity_is_unheard_for_a_grace_after_a_transfer():
    world = await aged(["an"], ONLY_TO_NEW)
    await world.produce("a", {"entity": "patients/ann", "document": {}, "ttl_s": 2})
    await world.expire_logs()
    await world["n"].start()
    await world.sleep(8)
    store, expiry = world["n"].node.manager.view.store, world["n"].node.manager.get(0).state.expiry

    assert store.absence(store.get("patients/ann")) is Absence.UNHEARD
    assert "a" in expiry.unheard_regions(store.get("patients/ann"))
    await world.sleep(20)
    assert store.absence(store.get("patients/ann")) is Absence.EXPIRED


@pytest.mark.long
@simulated
async def test_a_large_partition_comes_in_several_parcels_of_several_chunks(wire):
    world = await aged(["an"], ONLY_TO_NEW)
    for number in range(60):
        change = {"entity": f"patients/{number}", "document": {"scan": "x" * 30_000}}
        world.model.history.append(Written("patients", "a", change))
        await world.produce("a", change)
    await world.expire_logs()
    await world["n"].start()
    await world.agree(wire)

    assert 3 <= wire["n"].count(b'{"buckets":') <= 4


@pytest.mark.long
@simulated
async def test_a_small_partition_takes_one_parcel_and_few_requests(wire):
    async def count(call):
        if not call.is_done and node.exchange.transfers.taking():
            requests.append(call.name)

    world, requests = await aged(["an"], {}, partition_count=4), []
    node = world["n"].launch()
    node.on_call = count
    await world["n"].settled()
    await world.agree(wire)

    assert wire["n"].count(b'{"buckets":') == 4
    assert 0 < len(requests) < 4 * 20
