"""What an entity holds after a set of writes, worked out without any of our code.

A write is a change or an amendment. Whether a value or a contribution still counts is decided from
all writes at once, so the order in which they arrive cannot matter. Amendments are taken as their
origin wrote them: whether they are the right ones is for `json_document.py` to say.
"""

import copy
import json
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from fractions import Fraction
from typing import Any, Final, NamedTuple

from tests.harness.oracles.json_document import member_text, mentions, split

Path = tuple[str, ...]
Vector = Mapping[str, int]

_ABSENT: Final = object()
_BLOCKED: Final = object()  # by an array or a scalar further up
_TYPES: Final = {  # of the field that an operation writes, under merge rules 1 and 2
    "set": ("register", "value"),
    "remove": ("register", "value"),
    "void": ("", "value"),
    "add": ("counter", "sum"),
    "insert": ("set", "members"),
    "discard": ("set", "members"),
    "concurrent": ("concurrent", "siblings"),
    "keep": ("", "base"),
    "exclude": ("", "excluded"),
}
_OF_RULES_1: Final = frozenset({"register", "counter", "set", "concurrent"})


class Step(NamedTuple):
    """A put, a delete, one delta of a patch, or one step of an amendment.

    Attributes:
        target: Of a reset: the field's type, and the region, offset and index up to which it goes.
    """

    operation: str
    path: Path = ()
    value: Any = None
    target: tuple[str, str, int, int] | None = None


class Write(NamedTuple):
    """An accepted change or an amendment; its first four fields decide between two of them.

    Attributes:
        seen: What its writer had seen; without its own region: all of that.
    """

    stamp: int
    region: str
    offset: int
    change_index: int
    entity: str
    type: str
    steps: tuple[Step, ...]
    seen: Vector
    rules: int = 2
    is_amendment: bool = False


class _Act(NamedTuple):
    """A step with its write; `place` orders those of one log."""

    write: Write
    step: Step
    place: tuple[int, int, int]

    @property
    def version(self) -> tuple[Any, ...]:
        return self.write[:4]

    @property
    def field_type(self) -> str:
        return _TYPES.get(self.step.operation, ("", ""))[self.write.rules - 1]

    def has_seen(self, other: "_Act") -> bool:
        seen, region = self.write.seen, other.write.region
        if region == self.write.region and (region not in seen or other.write is self.write):
            return other.place < self.place
        return other.write.offset < seen.get(region, 0)


def amendment(record: Mapping[str, Any], region: str, offset: int) -> Write:
    """Return the write that a decoded `Amendment` stands for."""
    steps = []
    for one in record["steps"]:
        value = one["value"]
        if isinstance(value, dict) or one["operation"] in ("put", "retract"):
            value = json.loads(value["json"] if isinstance(value, dict) else value)
        target = (one["field_type"], one["region"], one["offset"], one["index"])
        steps.append(Step(one["operation"], split(one["path"]), value, target))
    version = (record["hybrid_timestamp"], region, offset, 0)
    return Write(*version, record["entity_id"], "", tuple(steps), {}, is_amendment=True)


def replay(writes: Iterable[Write]) -> dict[str, str]:
    """Return what readers see after all writes, by entity, as `shown` writes it."""
    by_entity = defaultdict(list)
    for write in sorted(writes, key=lambda write: write[:4]):
        by_entity[write.entity].append(write)
    return {
        name: shown(next((w.type for w in own[::-1] if w.type), ""), _Entity(own).document())
        for name, own in by_entity.items()
    }


def shown(entity_type: str, document: dict[str, Any] | None) -> str:
    """Write what readers see as text, where 1, 1.0 and true differ."""
    return f"{entity_type} {json.dumps(document, sort_keys=True)}"


class _Entity:
    """Its writes span less than a week, so a tombstone hides all fields."""

    def __init__(self, writes: list[Write]) -> None:
        self._acts = [act for write in writes for act in _acts(write)]
        wholes = [act for act in self._acts if act.step.operation in ("put", "delete")]
        # Of two with one version, the first counts.
        self._whole = max(wholes, key=lambda act: act.version, default=None)
        self._fields: dict[tuple[Path, str], list[_Act]] = defaultdict(list)
        for act in self._acts:
            if act.field_type:
                self._fields[act.step.path, act.field_type].append(act)

    def document(self) -> dict[str, Any] | None:
        whole = self._whole
        if whole is not None and whole.step.operation == "delete":
            return None
        document = {} if whole is None else copy.deepcopy(whole.step.value)
        exists = whole is not None
        for _, path, field_type, value in sorted(self._layers(), key=lambda one: one[:3]):
            exists |= field_type in _OF_RULES_1 or value is not _ABSENT
            if field_type in _OF_RULES_1 or _value_at(document, path) is not _BLOCKED:
                _lay(document, path, value)
        by_path: dict[Path, dict[str, list[_Act]]] = defaultdict(dict)
        for (path, field_type), acts in self._fields.items():
            is_contributed = field_type not in _OF_RULES_1 and field_type != "value"
            if is_contributed and (left := [act for act in acts if not self._is_reset(act)]):
                by_path[path][field_type] = left
        for path in sorted(by_path.keys() - {()}):
            if (beneath := _value_at(document, path)) is not _BLOCKED:
                _lay(document, path, self._built_on(beneath, by_path[path]))
        return document if exists or by_path else None

    def _layers(self) -> Iterator[tuple[Any, Path, str, Any]]:
        """Yield version, path, type and value of the fields that replace what is beneath them."""
        for (path, field_type), acts in self._fields.items():
            last = acts[-1]
            if field_type in _OF_RULES_1 and self._is_retired(last):
                continue
            if field_type in ("register", "value"):
                if last.step.operation != "void" and not self._is_replaced(last):
                    value = last.step.value if last.step.operation == "set" else _ABSENT
                    yield last.version, path, field_type, value
            elif field_type == "counter":
                yield last.version, path, field_type, sum(act.step.value for act in acts)
            elif field_type in _OF_RULES_1:
                left = [act for act in acts if not self._is_reset(act)]
                yield last.version, path, field_type, _as_list(self._members(left))

    def _is_retired(self, last: _Act) -> bool:
        return any(
            act.step[:2] == ("retire", last.step.path) and act.write.stamp >= last.write.stamp
            for act in self._acts
        )

    def _is_replaced(self, act: _Act) -> bool:
        """Tell whether a newer document, or under merge rules 2 a newer value, stands above it."""
        above = [self._whole] if self._whole else []
        for depth in range(len(act.step.path) if act.field_type == "value" else 0):
            above += self._fields.get((act.step.path[:depth], "value"), [])[-1:]
        return any(other.version > act.version for other in above)

    def _is_reset(self, act: _Act) -> bool:
        """Tell whether a contribution is gone: by an amendment, or by its region's later change."""
        region, path = act.write.region, act.step.path
        for other in self._acts:
            if other.write.is_amendment:
                if other.step.path == path and self._is_undone(act, other):
                    return True
            elif (
                (other.write.region, act.write.rules) == (region, 2)
                and other.place > act.place
                and not act.write.is_amendment
                and _overwrites(other.step, act.step)
            ):
                return True
        return act.step.operation == "concurrent" and self._is_removed(act)

    def _is_undone(self, act: _Act, by: _Act) -> bool:
        region, step = act.write.region, by.step
        if step.operation == "retract" and (act.field_type, region) == ("sum", by.write.region):
            run, count, _ = step.value
            first = tuple(map(int, run.split("/")[1:]))
            adds = sorted(a.place for a in self._fields[step.path, "sum"] if a.write[1] == region)
            return act.place in [place for place in adds if place >= first][count - 1 : count]
        if step.operation != "reset" or step.target[:2] != (act.field_type, region):
            return False
        is_of_all = not step.value or act.field_type == "sum"
        if not is_of_all and act.step.operation in ("insert", "discard", "exclude"):
            return False  # the set stays, without the member: `_members`
        return (is_of_all or step.value == member_text(act.step.value)) and _covers(by, act)

    def _is_removed(self, act: _Act) -> bool:
        """Tell whether somebody who had seen a member has discarded or replaced it."""
        discard = ("discard", member_text(act.step.value))
        return any(
            other.has_seen(act)
            and (
                other.step.operation == "concurrent"
                or (other.step.operation, member_text(other.step.value)) == discard
            )
            for other in self._fields[act.step.path, act.field_type]
        )

    def _members(self, left: Iterable[_Act]) -> set[str]:
        return {
            text
            for act in left
            if act.step.operation != "discard" and not self._is_removed(act)
            for text in [member_text(act.step.value)]
            if not any(
                by.step[:3] == ("reset", act.step.path, text)
                and by.step.target[:2] == (act.field_type, act.write.region)
                and _covers(by, act)
                for by in self._acts
            )
        }

    def _built_on(self, value: Any, left: Mapping[str, list[_Act]]) -> Any:
        """Return what counters and sets make of the value beneath them, if they fit it."""
        if "siblings" in left:
            value = _as_list(self._members(left["siblings"]))
        elif "base" in left and (value is None or value is _ABSENT):
            last = {act.write.region: act for act in sorted(left["base"], key=lambda a: a.place)}
            _, text = max((act.write.stamp, member_text(act.step.value)) for act in last.values())
            value = json.loads(text)
        is_empty = value is None or value is _ABSENT
        if "members" in left and (is_empty or isinstance(value, list)):
            texts = set() if is_empty else set(map(member_text, value))
            texts -= self._members(left.get("excluded", ()))
            return _as_list(texts | self._members(left["members"]))
        if "sum" in left and (is_empty or type(value) in (int, float)):
            terms = [0 if is_empty else value, *(act.step.value for act in left["sum"])]
            total = sum(Fraction(str(term)) for term in terms)
            return int(total) if total.denominator == 1 else float(total)
        return value


def _acts(write: Write) -> Iterator[_Act]:
    steps = write.steps
    if write.rules == 2 and not write.is_amendment:  # a path acts before the paths inside it
        paths = {step.path for step in steps}
        steps = sorted(steps, key=lambda s: sum(s.path[:n] in paths for n in range(len(s.path))))
    for number, step in enumerate(steps):
        yield _Act(write, step, (write.offset, write.change_index, number))


def _covers(reset: _Act, act: _Act) -> bool:
    is_own = reset.write.region == act.write.region
    return act.place[:2] <= reset.step.target[2:] and (not is_own or act.place < reset.place)


def _overwrites(step: Step, contribution: Step) -> bool:
    """Tell whether a step ends an add, insert or concurrent value of its own region."""
    if step.operation in ("put", "delete"):
        return step.value is None or mentions(step.value, contribution.path)
    if step[:2] == contribution[:2]:  # of concurrent values, `has_seen` decides
        return False
    is_within = contribution.path[: len(step.path)] == step.path
    return is_within and step.operation in ("set", "remove", "concurrent")


def _as_list(texts: Iterable[str]) -> list[Any]:
    return [json.loads(text) for text in sorted(texts)]


def _value_at(value: Any, path: Path) -> Any:
    for name in path:
        if value is None or value is _ABSENT:
            return _ABSENT
        if not isinstance(value, dict):
            return _BLOCKED
        value = value.get(name, _ABSENT)
    return value


def _lay(place: dict[str, Any], path: Path, value: Any) -> None:
    *parents, last = path
    for name in parents:
        if not isinstance(place.get(name), dict):
            if value is _ABSENT:
                return
            place[name] = {}
        place = place[name]
    if value is _ABSENT:
        place.pop(last, None)
    else:
        place[last] = copy.deepcopy(value)
