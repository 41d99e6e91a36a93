"""Nothing outlives the write that replaced it, and a refused change erases no earlier write."""

import random

import pytest

from connectors.ciphertext.jwe import Key
from tests.harness.reviewed_regions import ENTITY, World

KEYS = {"document": {"keys": ["alice", "fired"], "n": 100}}
DELETE = {"document": None}
NO_FIT = {"add": {"/name": 1}}


def write(region, *changes, **fields):
    for change in changes:
        region.world.now_ms += 10
        region.write(change, **fields)
        region.settle()


def heal(world):
    """A region amends some writes only when it gets the concurrent ones."""
    world.sync()
    return world.sync()


def test_a_put_does_not_store_a_discarded_member_again():
    eu, us = world = World("eu", "us")
    write(eu, KEYS, {"discard": {"/keys": ["fired"]}})
    world.sync()
    write(us, {"patch": {"/keys": ["bob"]}})
    write(eu, {"document": {"power": "on"}})

    assert "fired" not in world.sync().get("keys", ())
    assert world.sync() == {"power": "on"}


@pytest.mark.parametrize("is_put_first", [False, True])
@pytest.mark.parametrize("replacing", [[{"remove": ["/keys", "/n"]}], [DELETE, {"document": {}}]])
def test_a_put_does_not_keep_what_another_region_has_replaced(replacing, is_put_first):
    eu, us = world = World("eu", "us")
    write(eu, KEYS, {"insert": {"/keys": ["bob"]}, "add": {"/n": -1}})
    world.sync()
    turns = [(eu, [{"document": {}}]), (us, replacing)]
    for region, changes in turns if is_put_first else reversed(turns):
        write(region, *changes)

    assert heal(world) == {}


@pytest.mark.parametrize("first", [{"ttl_s": 5}, {}])
@pytest.mark.parametrize(("last", "ttl_s"), [({"add": {"/n": 1}}, None), ({"ttl_s": 60}, 60)])
def test_an_unseen_lifetime_does_not_outlive_a_delete(first, last, ttl_s):
    eu, us = world = World("eu", "us")
    write(eu, KEYS | first)
    world.sync()
    write(eu, {"ttl_s": 5})
    write(us, DELETE)
    us.collect()
    us.write({"document": {}})
    us.write(last)  # in the same millisecond, and before the put's review
    world.sync()

    assert [region.state.entities[ENTITY].lifetime.read() for region in world] == [ttl_s] * 2
    assert not us.refused


def test_a_refused_change_does_not_bring_back_an_older_lifetime():
    eu, us = world = World("eu", "us")
    write(eu, {"document": {"name": "a"}, "ttl_s": 5})
    write(us, {"document": {"name": "a"}, "ttl_s": None})
    world.sync()
    write(eu, NO_FIT | {"ttl_s": 5})
    world.sync()

    assert us.state.entities[ENTITY].lifetime.read() is None


@pytest.mark.parametrize(("last_type", "expected"), [("", "vm"), ("pod", "pod"), ("b", "b")])
@pytest.mark.parametrize("document", [{"name": "a"}, None])
def test_refused_changes_leave_the_type(document, last_type, expected):
    eu, _ = world = World("eu", "us")
    write(eu, {"document": document}, entity_type="vm")
    refused = [eu.write(NO_FIT, entity_type=name) for name in "ab"]
    eu.receive(eu)
    eu.write({"document": {}}, entity_type=last_type)
    eu.amend()

    assert (heal(world), eu.refused) == ({}, refused)
    assert {region.state.entities[ENTITY].entity_type for region in world} == {expected}


@pytest.mark.parametrize(
    "refused",
    [{"remove": ["/a"]}, {"patch": {"/a/n": 0}}, {"discard": {"/a/s": [1]}}, {"remove": ["/a/c"]}],
)
def test_a_put_keeps_the_counters_and_sets_that_a_refused_change_has_touched(refused):
    eu, us = world = World("eu", "us")
    typed = {"add": {"/a/n": 500}, "insert": {"/a/s": [1]}, "concurrent": {"/a/c": 2}}
    write(eu, {"document": {"name": "a"}}, typed, refused | NO_FIT)
    world.sync()
    write(us, {"document": {}})

    assert heal(world) == {"a": {"n": 500, "s": [1], "c": [2]}}


@pytest.mark.parametrize(
    ("edit", "refused"),
    [
        ({"discard": {"/keys": ["fired"]}}, {"patch": {"/keys": "none"}}),
        ({"discard": {"/keys": ["fired"]}}, {"remove": ["/keys"]}),
        ({"add": {"/n": 0}}, {"patch": {"/n": "none"}}),
    ],
)
def test_a_refused_change_leaves_what_another_region_s_put_has_kept(edit, refused):
    eu, us = world = World("eu", "us")
    write(eu, KEYS, edit)
    world.sync()
    write(us, {"document": {"name": "a"}})
    before = heal(world)
    write(eu, NO_FIT | refused)

    assert len(before) == 2
    assert (heal(world), len(eu.refused)) == (before, 1)


@pytest.mark.parametrize("putter", ["eu", "us"])
@pytest.mark.parametrize("replacing", [[{"remove": ["/keys"]}], [DELETE, {"document": {}}]])
def test_a_refused_change_does_not_undo_a_concurrent_removal(putter, replacing):
    eu, us = world = World("eu", "us")
    write(eu, KEYS, {"discard": {"/keys": ["fired"]}})
    world.sync()
    write(world.regions[putter], {"document": {"name": "a"}})
    assert heal(world)["keys"] == ["alice"]
    write(eu, NO_FIT | {"patch": {"/keys": "none"}})
    write(us, *replacing)

    assert "keys" not in heal(world)
    assert len(eu.refused) == 1


def test_a_refused_change_leaves_an_object_that_is_larger_than_a_record():
    (eu,) = world = World("eu")
    write(eu, {"document": {"name": "a"}})
    write(eu, *({"patch": {f"/large/{name}": "x" * 500_000}} for name in "ab"))
    before = world.sync()
    write(eu, NO_FIT | {"remove": ["/large"]})

    assert (world.sync() == before) is True


def test_a_node_without_keys_undoes_a_refused_change_too():
    (eu,) = world = World("eu")
    ciphertext = Key("m", bytes(32)).encrypt(b"[]")
    write(eu, {"document": {"b": 1}}, {"patch": {"/a": ciphertext, "/c": ciphertext}})
    before = world.sync()
    write(eu, {"patch": {"/a/0": ciphertext, "/b": ciphertext}, "remove": ["/c"]})

    assert (world.sync(), len(eu.refused)) == (before, 1)


def any_set_change(dice, number):
    """Each member is written once, and the member `n` by the change `n // 2`."""
    members = [2 * number, 2 * number + 1]
    return dice.choice(
        [
            DELETE,
            {"document": {"name": "a"}},
            {"document": {"name": "a"}},
            {"document": {"name": "a", "s": members}},
            {"patch": {"/s": members}},
            {"remove": ["/s"]},
            {"insert": {"/s": members}},
            {"discard": {"/s": [*range(0, 2 * number + 1, 2)]}},
            {"discard": {"/s": [*range(0, 2 * number + 1, 2)]}},
        ]
    )


@pytest.mark.parametrize("seed", range(20))
def test_a_member_that_all_regions_saw_go_never_returns(seed):
    dice = random.Random(seed)
    world = World("eu", "us", "ap")
    shown, gone, history = set(), set(), []
    for number in range(30):
        region, other = dice.sample([*world], 2)
        history.append((region.name, any_set_change(dice, number)))
        write(region, history[-1][1])
        if dice.random() < 0.3:
            history.append((region.name, "receives", other.name))
            region.receive(other)
        if dice.random() < 0.4:
            history.append(document := heal(world))
            members = set((document or {}).get("s", ()))
            assert not members & gone, history
            gone |= shown - members
            shown = members
