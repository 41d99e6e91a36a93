"""Regions that compare while all of them write: no false alarm, and damage is repaired."""

from collections.abc import Callable, Iterator
from itertools import permutations
from random import Random
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from schemas.changes import StateChange
from schemas.levels import OWN_LEVEL
from schemas.registry import decode_bare, encode_bare
from streams.state.crdt.entity import FINGERPRINT_MASK, Entity
from streams.state.crdt.outcomes import Position
from streams.state.crdt.partition import PartitionState
from streams.state.crdt.store import StateStore
from streams.state.repair.comparing import Comparing, Verdict
from tests.harness.events import APPENDED_MS, batch
from tests.harness.folding import orders
from tests.harness.strategies import REGIONS, changes

Logs = dict[str, list[list[StateChange]]]
logs = st.fixed_dictionaries(
    {
        region: st.lists(
            st.lists(changes(region) | changes(region, are_merging=True), min_size=1, max_size=2),
            max_size=6,
        )
        for region in REGIONS
    }
)


class Region:
    """One region: its logs come in, and it compares."""

    def __init__(self, name: str, logs: Logs) -> None:
        self.name = name
        self.state = PartitionState(0, 1)
        self.store = StateStore(name, 1, {0: self.state})
        self.comparing = Comparing(
            self.store, lambda _: None, lambda _: False, lambda _: (), OWN_LEVEL
        )
        self._logs = logs

    def deliver(self, dice: Random) -> bool:
        """Apply a record that is next, if there is one."""
        at = self.state.vector
        left = [r for r, log in self._logs.items() if at.get(r, 0) < len(log)]
        if left:
            origin = dice.choice(left)
            offset = at.get(origin, 0)
            # All origins share the replica topic, so no two have the same offset in it.
            replica_offset = None if origin == self.name else sum(at.values())
            position = Position(origin, offset, APPENDED_MS, replica_offset)
            self.state.apply(batch(*self._logs[origin][offset]), position)
        return bool(left)


def talk(one: Region, other: Region, dice: Random, verdicts: list[Verdict]) -> Iterator[None]:
    """Let two regions compare, about a message a step."""
    asking = one.comparing.compare([0])
    answer: Any = None
    while True:
        try:
            asked = asking.send(answer)
        except StopIteration as done:
            verdicts.append(done.value)
            return
        answer = None
        if asked != 0.0 or dice.random() < 0.02:
            yield
        if isinstance(asked, float):
            continue
        request = decode_bare("VerifyRequest", encode_bare("VerifyRequest", asked))
        answering = other.comparing.answer(request)
        try:
            while True:
                next(answering)
                if dice.random() < 0.02:
                    yield
        except StopIteration as done:
            answer = decode_bare("VerifyAnswer", encode_bare("VerifyAnswer", done.value))
        yield


def run(regions: list[Region], dice: Random) -> list[Verdict]:
    """Let all pairs compare while the logs come in, in any order."""
    verdicts: list[Verdict] = []
    talks = [talk(one, other, dice, verdicts) for one, other in permutations(regions, 2)]
    while talks:
        if dice.random() < 0.3 and dice.choice(regions).deliver(dice):
            continue
        talking = dice.choice(talks)
        if next(talking, "ended") == "ended":
            talks.remove(talking)
    while any(region.deliver(dice) for region in regions):
        pass
    return verdicts


def held(region: Region) -> dict[str, int]:
    return {name: one.rehashed() for name, one in region.state.entities.items() if one.rehashed()}


def flip(_: Region, entity: Entity) -> None:
    """Change memory behind everybody's back."""
    entity.document = entity.document and f"{entity.document} "


def restore_damaged(region: Region, entity: Entity) -> None:
    """Change a document as a restart does that finds a damaged snapshot."""
    before = entity.fingerprint
    flip(region, entity)
    added = entity.rehashed() - before
    entity.set_register(entity.version, entity.document, (entity.hash + added) % (1 << 64))
    region.state.account(entity, added, was_visible=entity.is_visible)


def lose(region: Region, entity: Entity) -> None:
    """Forget an entity."""
    region.state.account(entity, -entity.fingerprint, was_visible=entity.is_visible)
    region.state.visible_count -= entity.is_visible
    region.state.buckets[entity.bucket].remove(entity)
    del region.state.entities[entity.entity_id]


def lose_fields(region: Region, entity: Entity) -> None:
    """Forget what was written beside the document."""
    was_visible, before = entity.is_visible, entity.fingerprint
    entity.fields.clear()
    region.state.account(entity, entity.fingerprint - before, was_visible=was_visible)


@given(logs, orders)
@settings(max_examples=settings.default.max_examples // 2)
def test_what_is_on_its_way_is_no_difference(written: Logs, dice: Random) -> None:
    regions = [Region(name, written) for name in REGIONS]

    verdicts = run(regions, dice)

    assert [one.findings for one in verdicts] == [[]] * 6
    assert held(regions[0]) == held(regions[1]) == held(regions[2])


@given(logs, orders, st.sampled_from((flip, restore_damaged, lose, lose_fields)))
@settings(max_examples=settings.default.max_examples // 2)
def test_damage_in_one_region_is_repaired(
    written: Logs, dice: Random, damage: Callable[[Region, Entity], None]
) -> None:
    regions = [Region(name, written) for name in REGIONS]
    run(regions, dice)
    before = held(regions[0])
    victim = dice.choice(regions)
    for entity in [*victim.state.entities.values()]:
        if entity.version is not None and dice.random() < 0.7:
            damage(victim, entity)

    run(regions, dice)
    again = run(regions, dice)

    assert [one.findings for one in again] == [[]] * 6
    assert held(regions[0]) == held(regions[1]) == held(regions[2])
    if damage is not restore_damaged:  # nothing says that such a document is not what was written
        assert held(victim) == before
    for region in regions:
        assert region.state.fingerprint == sum(held(region).values()) & FINGERPRINT_MASK
        assert region.state.visible_count == regions[0].state.visible_count
