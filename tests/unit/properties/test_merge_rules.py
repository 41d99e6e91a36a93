"""Merge rules 2 against independent models: a JSON document, and a causal one of resets."""

from random import Random
from unittest.mock import patch

import pytest
from hypothesis import given

from streams.state.crdt import fields
from streams.state.crdt.entity_records import entity_record
from streams.state.repair.copies import copy_record, join_copies
from streams.state.repair.inventory import key_of
from streams.state.rules import amending, excerpts
from streams.state.writes.conditions import etag_of
from tests.harness.folding import orders
from tests.harness.oracles.json_document import JsonDocument
from tests.harness.random_changes import any_change, any_value
from tests.harness.reviewed_regions import ENTITY, World


def disturb(world, dice):
    """Do what must not change any value."""
    region, other = dice.sample([*world], 2)
    kind = dice.random()
    if kind < 0.1:
        region.restart()
    elif kind < 0.2:
        region.take_state(other)
    elif kind < 0.4:
        region.collect()
    elif kind < 0.5:
        region.amend()
    elif kind < 0.7:
        region.receive(dice.choice([*world]), dice.randrange(3))


def write_in_turn(world, model, dice, count):
    """Write changes that each saw the earlier ones, with clocks that are hours apart."""
    region = dice.choice([*world])
    for _ in range(count):
        change = any_change(dice)
        world.now_ms += dice.choice((0, 0, 1, 1_000))
        stamp = dice.choice((None, None, world.now_ms - 5_000 << 16, world.now_ms + 10**7 << 16))
        offset = region.write(change, hybrid_timestamp=stamp)
        is_accepted = model.write(change)
        region.receive(region)
        assert (offset not in region.refused) == is_accepted, change
        disturb(world, dice)
        if dice.random() < 0.5:
            assert world.sync() == model.value, change
            region = dice.choice([*world])
            region.skew_ms = dice.choice((0, 0, 3_600_000, -3_600_000))
        if dice.random() < 0.06:
            world.sync()
            world.wait(days=15)
            model.is_deleted = False
    assert world.sync() == model.value
    assert world.sync() == model.value  # now with the amendments that the last merges have caused


@given(orders)
def test_writes_that_saw_each_other_edit_a_plain_json_document(dice):
    write_in_turn(World("ams", "iad", "sin"), JsonDocument(), dice, 40)


@given(orders)
def test_an_entity_reads_as_before_after_the_switch_and_is_then_a_json_document(dice):
    world = World("ams", "iad", merge_rules=1)
    for _ in range(8):
        world.now_ms += dice.randrange(2)
        dice.choice([*world]).write(any_change(dice))
    before = world.sync()

    for region in world:
        region.switch()

    assert world.sync() == before
    model = JsonDocument(before)
    model.is_deleted = before is None
    # The model cannot know which fields a put leaves, until one has mentioned them all.
    for _ in range(dice.randrange(6) if before is not None else 0):
        if "document" not in (change := any_change(dice)):
            dice.choice([*world]).write(change)
            model.write(change)
            assert world.sync() == model.value, change
    change = {"document": {"a": any_value(dice, 0), "b": any_value(dice, 0)}}
    dice.choice([*world]).write(change)
    model.write(change)
    assert world.sync() == model.value
    write_in_turn(world, model, dice, 15)


@given(orders)
def test_regions_converge_whatever_they_write_at_once_and_whenever_they_switch(dice):
    world = World("ams", "iad", "sin", merge_rules=1)
    for step in range(80):
        region = dice.choice([*world])
        world.now_ms += dice.choice((0, 1, 1_000))
        if step == 20 or dice.random() < 0.1:
            for switching in world if step == 20 else [region]:
                switching.switch()
        region.write(any_change(dice))
        disturb(world, dice)
        disturb(world, dice)
        if step > 20 and dice.random() < 0.05:
            world.wait(days=dice.choice((4, 8, 15)))
    world.sync()  # a region amends some writes only when it gets the concurrent ones
    value = world.sync()

    for _ in range(2):
        world.wait(days=15)
        for region in world:
            region.collect()
            assert world.sync() == value
    first, second, _ = (region.state.entities.get(ENTITY) for region in world)
    if first is not None:
        repaired = join_copies(key_of(ENTITY), copy_record(first), copy_record(second)).entity
        assert (repaired.materialise(), repaired.fingerprint) == (value, first.fingerprint)


def plain_change(dice):
    names = dice.sample("abn", dice.randrange(3))
    if not names or dice.random() < 0.3:
        return {"document": {name: any_value(dice, 1) for name in names}}
    added, *patched = names
    return {"add": {f"/{added}": 1}, "patch": {f"/{name}": any_value(dice, 1) for name in patched}}


def logs_of_busy_regions(seed):
    dice, world = Random(seed), World("ams", "iad", merge_rules=1)
    reads = []
    for step in range(60):
        for region in world if step == 5 else ():
            region.switch()
        world.now_ms += dice.choice((0, 1, 1_000))
        stamp = dice.choice((None, None, None, world.now_ms - 2_000 << 16))
        change = dice.choice((any_change, plain_change))(dice) | {"entity": dice.choice("abc")}
        dice.choice([*world]).write(change, hybrid_timestamp=stamp)
        disturb(world, dice)
        entity = dice.choice([*world]).state.entities.get(change["entity"])
        reads.append(entity and (entity.materialise(), etag_of(entity)))
    world.sync()
    return reads, [(region.log, region.refused) for region in world]


@pytest.mark.parametrize("seed", range(8))
def test_the_shortcuts_for_large_entities_change_no_result(seed, monkeypatch):
    expected = logs_of_busy_regions(seed)
    monkeypatch.setattr(fields, "_SCANNED_MAX", 0)
    monkeypatch.setattr(fields, "_UNSUMMARISED_MAX", 0)
    monkeypatch.setattr(excerpts, "LARGE_CHARS", 0)

    assert logs_of_busy_regions(seed) == expected


@given(orders)
def test_a_change_that_is_spared_its_review_needs_no_amendment(dice):
    seed = dice.random()
    with patch.object(amending, "is_self_sufficient", return_value=False):
        reviewed = logs_of_busy_regions(seed)

    assert logs_of_busy_regions(seed) == reviewed


@given(orders)
def test_a_reset_removes_exactly_the_adds_and_inserts_that_its_region_had_seen(dice):
    world = World("ams", "iad", "sin")
    next(iter(world)).write({"document": {}})
    world.sync()
    written, replaced, base = {}, set(), 0
    for number in range(40):
        region = dice.choice([*world])
        world.now_ms += 1
        if dice.random() < 0.75:
            written[
                region.name, region.write({"add": {"/n": 2**number}, "insert": {"/s": [number]}})
            ] = number
        else:
            base, values = dice.randrange(100), dice.choice(("patch", "document"))
            region.write(
                {"patch": {"/n": base, "/s": []}}
                if values == "patch"
                else {"document": {"n": base, "s": []}}
            )
            region.receive(region)
            seen = region.state.vector
            replaced |= {n for (name, offset), n in written.items() if offset < seen.get(name, 0)}
        disturb(world, dice)
        disturb(world, dice)

    counted = set(written.values()) - replaced
    document = world.sync()
    assert document["n"] == base + sum(2**number for number in counted)
    assert set(document["s"]) == counted


@given(orders)
def test_a_deleted_entity_is_collected_whatever_it_held(dice):
    world = World("ams", "iad", merge_rules=1)
    ams, iad = world
    for step in range(30):
        for region in world if step == 10 else ():
            region.switch()
        dice.choice([*world]).write(any_change(dice))
        disturb(world, dice)
    world.sync()
    ams.write({"document": None})
    iad.write({"patch": {"/late": 1}, "add": {"/n": 1}, "insert": {"/s": [1]}})

    for _ in range(4):
        world.wait(days=15)
        for region in world:
            region.collect()

    for region in world:
        assert [entity_record(entity, {}) for entity in region.state.entities.values()] == []


@given(orders)
def test_many_removals_of_members_that_are_gone_change_no_read(dice):
    merge_rules = dice.choice((1, 2))
    plain, churned = (World("ams", merge_rules=merge_rules) for _ in range(2))
    changes = [{"document": {}}, *(any_change(dice) for _ in range(12))]
    for change in changes:
        for world in (plain, churned):
            world.now_ms += 1
            world.regions["ams"].write(change)
        churned.regions["ams"].write({"remove": [f"/gone/{number}" for number in range(100)]})

        assert churned.sync() == plain.sync()
