"""Lifetimes across regions, against a model of what their writers expect."""

import json
import random

import pytest

from schemas.clocks import pack_stamp
from schemas.lifetimes import split_lifetime
from schemas.registry import decode_event
from streams.state.crdt.deadlines import Deadlines
from streams.state.crdt.outcomes import Position, as_batch
from tests.harness.oracles.expiring_document import ExpiringDocument
from tests.harness.random_changes import any_change
from tests.harness.reviewed_regions import ENTITY, World, avro_change

HOST = {"document": {"cpus": 8}, "ttl_s": 30}


def pass_time(world, seconds):
    world.now_ms += round(seconds * 1_000)
    for region in world:
        region.state.expire(world.now_ms, 1_000)
        region.state.compress()


def any_timed_change(dice):
    lifetime = {"ttl_s": dice.choice((3, 3, 3.0, 7.5, None))}
    change = {} if dice.random() < 0.15 else any_change(dice)
    is_delete = change.get("document", {}) is None
    return change | lifetime if not change or (dice.random() < 0.4 and not is_delete) else change


@pytest.mark.parametrize("seed", range(40))
def test_writes_in_turn_read_as_the_model_does(seed):
    dice, world, model = random.Random(seed), World("a", "b", "c"), ExpiringDocument()
    for change in (HOST, *(any_timed_change(dice) for _ in range(40))):
        region = dice.choice(list(world))
        offset = region.write(change)
        is_accepted = model.write(change, world.now_ms / 1_000)
        assert world.sync() == model.read(world.now_ms / 1_000)
        assert (offset not in region.refused) == is_accepted
        dice.choice((region.restart, region.collect, region.settle))()
        pass_time(world, dice.choice((0, 0.5, 2, 3, 8)))
        world.wait(days=0)
        assert world.sync() == model.read(world.now_ms / 1_000)


@pytest.mark.parametrize("seed", range(40))
def test_regions_agree_on_the_deadline_whatever_the_order(seed):
    dice, world = random.Random(seed), World("a", "b", "c")
    for _ in range(dice.randrange(5, 50)):
        region, other = dice.sample(list(world), 2)
        region.write(any_timed_change(dice))
        region.receive(other, dice.randrange(5))
        if dice.random() < 0.1:
            region.take_state(other)
        dice.choice((region.restart, region.collect, region.settle, lambda: None))()
        pass_time(world, dice.choice((0, 0.5, 2)))
    for _ in range(20):
        world.sync()  # compares them
        pass_time(world, 0.5)


@pytest.mark.parametrize("renewal", [{"ttl_s": 30}, {"patch": {"/cpus": 8}}, HOST])
def test_a_renewal_that_a_cut_has_delayed_restores_all(renewal):
    home, far = world = World("home", "far")
    home.write(HOST)
    world.sync()
    far.write({"add": {"/vms": 2}, "insert": {"/tags": ["ssd"]}})
    whole = world.sync()
    for _ in range(4):
        pass_time(world, 20)
        home.write(renewal)
        home.settle()
        far.collect()

    assert (home.read(), far.read()) == (whole, None)
    assert world.sync() == whole == {"cpus": 8, "vms": 2, "tags": ["ssd"]}


@pytest.mark.parametrize("slow_ms", [0, 20_000, -400])
@pytest.mark.parametrize("home_is", ["silent", "heard", "evicted"])
def test_a_put_starts_afresh_only_once_every_region_was_heard(home_is, slow_ms):
    home, far = world = World("home", "far")
    home.write(HOST)
    home.write({"add": {"/billed": 500}})
    world.sync()
    pass_time(world, 31)
    if home_is == "heard":
        world.wait(days=0)
    elif home_is == "evicted":
        del world.regions["home"]
    far.write({"document": {"rack": 7}}, hybrid_timestamp=pack_stamp(world.now_ms - slow_ms))

    assert world.sync() == {"rack": 7} | ({"billed": 500} if home_is == "silent" else {})
    assert far.state.entities[ENTITY].lifetime.read() == (30 if home_is == "silent" else None)


def test_listeners_hear_of_a_deadline_that_an_unapplied_amendment_restores():
    region, _ = world = World("a", "lost")
    state, told = region.state, []
    state.overlay = region.amending.overlay
    region.write(HOST)
    region.write({"insert": {"/cpus": [1]}, "ttl_s": None})  # refused
    region.receive(region)
    state.listeners.append(lambda name: told.append(state.expiry.absence(state.read(name))))
    for _ in range(3):
        pass_time(world, 20)
    del world.regions["lost"]
    for _ in range(2):
        pass_time(world, 1)

    assert told == ["unheard", "expired"]


def test_passing_time_copies_no_entity_with_an_unapplied_amendment(monkeypatch):
    region, _ = world = World("a", "lost")
    region.state.overlay = region.amending.overlay
    region.write(HOST)
    region.write({"insert": {"/cpus": [1]}, "ttl_s": None})  # refused
    region.receive(region)
    pass_time(world, 1)

    monkeypatch.setattr(region.state.overlay, "view", lambda _: pytest.fail("copied again"))
    pass_time(world, 1)


def test_a_snapshot_keeps_a_renewal_that_left_no_field():
    restarted, _ = world = World("a", "b")
    restarted.write(HOST)
    pass_time(world, 20)
    refused = restarted.write({"insert": {"/cpus": [1]}}, entity_type="")
    world.sync()
    restarted.collect()
    restarted.restart()
    pass_time(world, 20)

    assert (world.sync(), restarted.refused) == ({"cpus": 8}, [refused])


def test_heartbeats_need_no_amendment():
    (region,) = world = World("a")
    for change in (HOST, {"ttl_s": 30.0}, {"add": {"/n": 1}}, HOST, {"document": {}}):
        pass_time(world, 1)
        offset = region.write(change)
        world.sync()
        assert len(region.log) == offset + 1


def test_a_lifetime_counts_from_the_append_time():
    (region,) = world = World("a")
    region.write(HOST, hybrid_timestamp=pack_stamp(world.now_ms - 3_600_000))
    pass_time(world, 29.999)
    assert world.sync() == {"cpus": 8}
    pass_time(world, 0.001)
    assert world.sync() is None


@pytest.mark.parametrize(("days", "is_kept"), [(13, True), (15, False)])
def test_an_expired_entity_is_collected_when_a_tombstone_is(days, is_kept):
    first, second = world = World("a", "b")
    first.write(HOST)
    first.write({"entity": "deleted", "document": None})
    second.write({"add": {"/n": 1}})
    world.wait(days)
    pass_time(world, 0)
    for _ in range(5):
        for region in world:
            region.collect()
        assert world.sync() is None

    for region in world:
        assert region.state.entities.keys() == ({ENTITY, "deleted"} if is_kept else set())


def test_nothing_is_collected_while_its_writer_is_cut_off():
    home, far = world = World("home", "far")
    home.write(HOST)
    world.sync()
    pass_time(world, 30 * 86_400)
    home.write({"ttl_s": 30})
    far.write({"entity": "other", "document": {}})
    far.settle()
    far.collect()

    assert world.sync() == {"cpus": 8}


def test_before_the_switch_it_is_rejected_also_on_replay():
    early, late = world = World("early", "late", merge_rules=1)
    text = json.dumps({"entity": ENTITY} | HOST).encode()
    offsets = [early.write(HOST), early.append(text)]
    for region in world:
        region.switch()
    assert (world.sync(), early.refused) == (None, offsets)

    early.append(text)
    assert world.sync() == {"cpus": 8}
    (letter,) = late.state.apply(text, Position("unswitched", 0, world.now_ms)).rejected
    assert (letter.change_index, letter.error.reason) == (-1, "MalformedEvent")


@pytest.mark.parametrize("ttl_s", [0, -1, True, "30", float("nan"), 1e18, {"json": "30"}])
def test_a_bad_lifetime_in_avro_is_a_dead_letter(ttl_s):
    (region,) = world = World("a")
    offset = region.write(HOST, deltas=[{"path": "ttl_s", "operation": "set", "value": ttl_s}])

    assert (world.sync(), region.refused) == (None, [offset])


def test_a_dead_letter_keeps_its_lifetime():
    change = avro_change("a", HOST)
    _, batch = decode_event(as_batch("p", split_lifetime(change)))

    assert batch["changes"][0]["deltas"] == change["deltas"] != []


def test_deadlines_come_due_once_however_they_have_moved():
    dice, deadlines, expected = random.Random(1), Deadlines(), {}
    for now_ms in range(20_000):
        name = str(dice.randrange(50))
        expected[name] = now_ms + dice.choice((5, 50, 1e9, float("inf")))
        deadlines.set(name, expected[name])
        if now_ms % 5_000 < 500:
            due = sorted(name for name, ms in expected.items() if ms <= now_ms)
            assert sorted(deadlines.take_due(now_ms, 10_000)) == due
            expected = {name: ms for name, ms in expected.items() if ms > now_ms}
