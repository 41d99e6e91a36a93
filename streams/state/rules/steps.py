"""Builds the steps of amendments. Pure."""

import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from schemas.amendments import Step, step
from schemas.changes import dump_text, set_field
from streams.state.crdt.entity import Entity
from streams.state.crdt.field_types import CausalField, Field, FieldKey, Register, SlotKey
from streams.state.crdt.paths import is_within, is_within_any
from streams.state.crdt.reading import TYPE_MARKS, contributions, has_mark, layers
from streams.state.crdt.rules1 import Counter
from streams.state.crdt.rules2_types import (
    Base,
    Contributions,
    Excluded,
    Members,
    Run,
    Siblings,
    Sum,
    Value,
    exact_sum,
)

UNWRITTEN: Final = 1 << 62
"""The offset of an amendment that is not in the log yet: behind every record that is."""
_PART_BYTES: Final = 512 << 10
_STEP_BYTES: Final = 100  # beside its path and value


class Draft(NamedTuple):
    """An amendment without its entity's id."""

    stamp: int
    steps: Sequence[Step]

    def to_record(self, entity_id: str) -> dict[str, Any]:
        """Return it as an `Amendment`."""
        return {"entity_id": entity_id, "hybrid_timestamp": self.stamp, "steps": self.steps}

    def split(self) -> Iterator[tuple["Draft", int]]:
        """Yield it in parts that each fit into a record, with about their size in bytes."""
        steps: list[Step] = []
        size_bytes = 0
        for one in self.steps:
            step_bytes = _STEP_BYTES + len(f"{one['path']}{one['value']}".encode())
            if steps and size_bytes + step_bytes > _PART_BYTES:
                yield Draft(self.stamp, steps), size_bytes
                steps, size_bytes = [], 0
            steps.append(one)
            size_bytes += step_bytes
        yield Draft(self.stamp, steps), size_bytes


def keep(path: str, value: Any) -> Step:
    """Return the step that lets a value stand in for an absent one."""
    return step("keep", path, {"json": dump_text(value)})


def resets(key: FieldKey, field: Field, chosen: Callable[[SlotKey], bool]) -> Iterator[Step]:
    """Yield, for each region, the step that resets a field up to its last chosen contribution."""
    if not isinstance(field, CausalField) or isinstance(field, Counter):
        return
    last: dict[str, tuple[int, int]] = {}
    for slot_key in field.live() if isinstance(field, Contributions) else field.slots:
        if chosen(slot_key):
            dot = field.slots[slot_key][1:3]
            last[slot_key[1]] = max(dot, last.get(slot_key[1], dot))
    for region in sorted(last):
        yield reset(key, field, region, last[region])


def reset(
    key: FieldKey, field: Field, region: str, dot: tuple[int, int], member: str | None = None
) -> Step:
    """Return the step that resets a region's contributions up to an offset and index."""
    value = json.dumps(field.run_of(region)) if isinstance(field, Sum) else member
    contribution: Any = {"field_type": key[1], "region": region, "offset": dot[0], "index": dot[1]}
    return {**step("reset", key[0], value), **contribution}


def reset_earlier_adds(
    key: FieldKey, field: Sum, region: str, last_amounts: Sequence[Any]
) -> Iterator[Step]:
    """Yield the step that resets a region's run, except for its last adds."""
    run = field.run_of(region)
    if run is not None and run.add_count > len(last_amounts):
        total = exact_sum(run.amount, *(-amount for amount in last_amounts))
        text = total if isinstance(total, int) else str(total)
        earlier = Run(run.name, run.add_count - len(last_amounts), text)
        whole = reset(key, field, region, field.slots["", region][1:3])
        yield {**whole, "value": json.dumps(earlier)}


def rewriting(entity: Entity, stamp: int) -> list[Step]:
    """Return the steps that write an entity's document again, and its values up to a stamp.

    Nothing is decrypted. Counters and sets of merge rules 2 need no step, since they lie on top.
    """
    is_deleted = entity.version is not None and not entity.exists
    document = step("delete", "") if is_deleted else step("put", "", entity.document or "{}")
    values: dict[str, Step] = {}
    for path, field, value in layers(entity.shown()):
        if field.version.stamp > stamp:
            break
        if field.merge_rules == 1:  # those do not remove what they cover
            values = {inner: one for inner, one in values.items() if not is_within(inner, path)}
        if isinstance(field, Register):
            values[path] = step("remove" if field.is_removed else "set", path, field.value)
        elif is_within_any(path, values):  # a counter or set of rules 1, which those would cover
            values[path] = step("set", path, set_field(path, value)["value"])
    return [document, *(values[path] for path in sorted(values))]


def clearing(entity: Entity, keys: Iterable[FieldKey]) -> list[Step]:
    """Return the steps that leave nothing of some fields."""
    steps = []
    for key in sorted(keys):
        field = entity.fields[key]
        if field.merge_rules == 1:
            steps.append(step("retire", key[0]))
        elif isinstance(field, Value):
            steps.append(step("remove", key[0]))
        steps += resets(key, field, lambda _: True)
    return steps


def clearing_leftovers(entity: Entity) -> list[Draft]:
    """Return the amendments that remove what only a tombstone hides."""
    leftovers = entity.leftovers() if entity.hidden_until >= 0 else []
    drafts = []
    for rules in (1, 2):  # apart, so that no removal is stamped later than the tombstone's week
        if keys := [key for key in leftovers if entity.fields[key].merge_rules == rules]:
            stamp = max(entity.fields[key].version.stamp for key in keys)
            drafts.append(Draft(max(stamp, 0) + 1, clearing(entity, keys)))
    return drafts


def orphan_resets(entity: Entity, region: str) -> list[Step]:
    """Return the resets of a region's bases and exclusions whose counter or set is gone.

    The write that has replaced it could not reset them, because it had not seen them.
    """
    steps: list[Step] = []
    fields = entity.fields
    paths = {path for path, name in fields if name in (Base.name, Excluded.name)}
    # Contributions that are merely not applied yet leave no emptied field.
    keys = fields.at({key[0] for key in fields.at(paths) if _is_emptied(fields[key])})
    for path, by_type in contributions((key, fields[key]) for key in keys).items():
        is_marked = Excluded.name in by_type and has_mark(by_type[Excluded.name], *TYPE_MARKS)
        if is_marked or by_type.keys() & {Sum.name, Members.name, Siblings.name}:
            continue
        for name, field in by_type.items():
            is_parent = isinstance(field, Base) and field.read() == {}
            if not is_parent:
                steps += resets((path, name), field, lambda slot_key: slot_key[1] == region)
    return steps


def _is_emptied(field: Field) -> bool:
    return isinstance(field, Contributions) and not field.live()
