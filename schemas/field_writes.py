"""How services write fields: operations by name, each to the deltas of a change."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from schemas.changes import FieldDelta, field_delta, is_amount, remove_field, set_field
from schemas.errors import InvalidChangeError
from schemas.lifetimes import TTL

CONTRIBUTING: Final = frozenset({"insert", "concurrent"})
"""The operations whose values a later discard or concurrent write has to see."""
_OBSERVING: Final = frozenset({"discard", "concurrent"})


def field_deltas(written: Mapping[str, Any]) -> list[FieldDelta]:
    """Return the deltas of a change as services write it.

    Args:
        written: By operation: `patch`, `add`, `concurrent` give a value by path, `insert` and
            `discard` a list of members by path, `remove` is a list of paths. Other names are not
            looked at.

    Raises:
        InvalidChangeError: There is none and no `ttl_s`, or one cannot be.
    """
    deltas = []
    for name, write_value in _ONE_VALUE.items():
        if name in written:
            deltas += [write_value(path, value) for path, value in _items(written, name)]
    for name, change_member in _MEMBERS.items():
        for path, members in _items(written, name):
            if not isinstance(members, (list, tuple)):
                raise InvalidChangeError(f"{name} {path}", members, "give a list of members")
            deltas += [change_member(path, member) for member in members]
    deltas += [remove_field(path) for path in written.get("remove", ())]
    if not deltas and TTL not in written:
        raise InvalidChangeError("patch", {}, "give at least one field to write")
    return deltas


def _items(written: Mapping[str, Any], name: str) -> Iterable[tuple[str, Any]]:
    fields: Mapping[str, Any] = written.get(name, {})
    return fields.items()


def add_to_field(path: str, amount: object) -> FieldDelta:
    """Return the delta that adds a number to the counter at `path`."""
    if not is_amount(amount):
        raise InvalidChangeError(path, amount, "add a number between -2^53 and 2^53")
    return field_delta(path, "add", amount)


def insert_member(path: str, member: object) -> FieldDelta:
    """Return the delta that inserts a JSON value into the set at `path`."""
    return field_delta(path, "insert", member)


def discard_member(path: str, member: object) -> FieldDelta:
    """Return the delta that takes a JSON value out of the set at `path`."""
    return field_delta(path, "discard", member)


def write_concurrent(path: str, value: object) -> FieldDelta:
    """Return the delta that writes the multi-value register at `path`."""
    return field_delta(path, "concurrent", value)


_ONE_VALUE: Final[Mapping[str, Callable[[str, object], FieldDelta]]] = {
    "patch": set_field,
    "add": add_to_field,
    "concurrent": write_concurrent,
}
_MEMBERS: Final[Mapping[str, Callable[[str, object], FieldDelta]]] = {
    "insert": insert_member,
    "discard": discard_member,
}


def needs_seen(deltas: Iterable[FieldDelta]) -> bool:
    """Tell whether a change takes effect only on what its writer's region had applied."""
    return any(delta["operation"] in _OBSERVING for delta in deltas)
