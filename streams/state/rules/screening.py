"""Tells cheaply that a review would neither amend nor refuse a change. Pure.

It decides nothing else: in any doubt, the change is reviewed.
"""

import re
from typing import Any, Final

from connectors.ciphertext.encrypted_parts import token_of
from connectors.ciphertext.jwe import START
from schemas.changes import StateChange
from schemas.ids import Version
from schemas.lifetimes import TTL
from schemas.patching import Missing, has_index, value_at
from streams.state.crdt.documents import lacks_names
from streams.state.crdt.entity import Entity
from streams.state.crdt.field_types import Register
from streams.state.crdt.fields import LIFETIME, Fields
from streams.state.crdt.paths import parents_of
from streams.state.crdt.rules2_types import Lifetime, Members, Sum, Value
from streams.state.rules.narrowing import shared_value

_WRITES: Final = {"set": Value.name, "add": Sum.name, "insert": Members.name}
_BUILDS_ON: Final = {"add": (int, float), "insert": (list,)}
_ABSENT: Final = Missing.ABSENT
_BLOCKED: Final = Missing.BLOCKED
_NUMBER: Final = re.compile(r"\s*:\s*[-0-9]")
_SEARCHED_CHARS_MAX: Final = 65_536  # for all deltas of a change; beyond it, parsing is quicker


def is_self_sufficient(entity: Entity, change: StateChange, version: Version) -> bool:
    """Tell whether a change does by itself all that its writer expects."""
    newest, fields = entity.newest, entity.fields
    if newest is not None and version < newest:
        return False
    has_lifetime = TTL in change or (fields and LIFETIME in fields)
    if has_lifetime and not _is_plain_renewal(entity, change, version):
        return False
    if change["operation"] != "patch":
        return not fields or _is_plain_put(entity, change["document"])
    return entity.hidden_until < 0 and _is_plain_patch(entity, change)


def _is_plain_renewal(entity: Entity, change: StateChange, version: Version) -> bool:
    """Tell whether it gives an entity its first lifetime, or renews the same one in time."""
    if (lifetime := entity.lifetime) is None:
        return change["operation"] == "put" or entity.exists
    if change["operation"] == "delete" or not entity.is_live_at(version.stamp):
        return False
    return TTL not in change or not lifetime.differs_from(change[TTL])


def _is_plain_put(entity: Entity, text: str | None) -> bool:
    """Tell whether it replaces only values, and leaves only counters that build on nothing."""
    fields, before = entity.fields, entity.document
    counters = []
    for (path, name), field in fields.items():
        if isinstance(field, Register) or name == Lifetime.name:
            continue
        if name != Sum.name or "~" in path or path.rfind("/") or fields.within(path, but=Sum.name):
            return False
        counters.append(path[1:])
    if not counters or text is None or before is None:
        return not counters
    return lacks_names(text, counters) and lacks_names(before, counters)


def _is_plain_patch(entity: Entity, change: StateChange) -> bool:
    """Tell whether each delta meets no other, no field of another type, and no array."""
    text, fields = entity.document or "{}", entity.fields
    document: dict[str, Any] = {}
    operations: dict[str, str] = {}  # by path
    may_search = len(text) * len(change["deltas"]) <= _SEARCHED_CHARS_MAX
    parents: set[str] = set()
    for delta in change["deltas"]:
        path, operation = delta["path"], delta["operation"]
        if operation == "insert" and operations.get(path) == operation:
            continue
        if operation not in _WRITES or path in operations or "~" in path or has_index(path):
            return False
        operations[path] = operation
        others = fields.within(path, but=_WRITES[operation])
        if others and not _is_number_for_add(fields, others, path, operation):
            return False
        if path.rfind("/") > 0:
            parents.update(parents_of(path))
        elif operation == "set" or (
            operation == "add" and may_search and _is_number_or_absent(text, path[1:])
        ):
            continue
        document = document or shared_value(text).value
        if token_of(document) or not _fits(operation, value_at(document, path)):
            return False
    return not parents or (parents.isdisjoint(operations) and not fields.at(parents - {""}))


def _is_number_or_absent(text: str, name: str) -> bool:
    """Tell without parsing that a document has a number under a name, if it has the name at all."""
    if "\\" in text or START in text:  # an escape or encryption may hide the name
        return False
    quoted = f'"{name}"'
    if (start := text.find(quoted)) < 0:
        return True
    return text.find(quoted, start + 1) < 0 and _NUMBER.match(text, start + len(quoted)) is not None


def _is_number_for_add(fields: Fields, keys: list[Any], path: str, operation: str) -> bool:
    """Tell whether these fields are only a patched number, on which an add builds."""
    if operation != "add" or keys != [(path, Value.name)]:
        return False
    return _fits(operation, fields[path, Value.name].read())


def _fits(operation: str, current: Any) -> bool:
    if operation == "set":
        return current is not _BLOCKED
    return type(current) in _BUILDS_ON[operation] or current is _ABSENT or current is None
