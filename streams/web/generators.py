"""Fits the OpenAPI description to code generators, so that their clients are right by default.

The types of `streams.web.api` say only what is true of the JSON. Every rule here applies to all of
them, so a new operation needs to know no generator.
"""

import re
from collections.abc import Iterable, Iterator
from typing import Any, Final

Json = dict[str, Any]

SCHEMAS: Final = "#/components/schemas/"
_ANY_VALUE: Final = "AnyValue"
_NULL: Final = {"type": "null"}


def operation_id(method: str, template: str) -> str:
    """Name an operation after its route: `GET /state/{entity}` is `getStateEntity`.

    The generators for Python and Go would choose the same words, and Java's `stateEntityGet`.
    """
    return method.lower() + "".join(map(str.capitalize, re.findall(r"[a-z0-9]+", template)))


def fit_to_generators(document: Json) -> None:
    """Change the schemas of a whole description in place."""
    named = document["components"]["schemas"]
    named[_ANY_VALUE] = {}
    operations = [
        operation for methods in document["paths"].values() for operation in methods.values()
    ]
    bodies = [operation.get("requestBody") for operation in operations]
    answers = [operation["responses"] for operation in operations]
    for schema in list(_objects_in(document)):
        _widen_integer(schema)
        _drop_constant_flag(schema)
    for name in _names_used_by(bodies, named):
        for field in _optional_fields(named[name]):
            _leave_unset(field)
    for name in _names_used_by(answers, named):
        _allow_new_keys(named[name])
    for schema in named.values():
        for field in _optional_fields(schema):
            _omit_unset(field)


def _widen_integer(schema: Json) -> None:
    """Java's client would cut an integer to 32 bits. Go's `int` has 64, and needs no casts."""
    if schema.get("type") == "integer":
        schema |= {"format": "int64", "x-go-type": "int"}


def _drop_constant_flag(schema: Json) -> None:
    """Java's client would make an enum of a constant boolean, which does not compile."""
    if isinstance(schema.get("const"), bool):
        del schema["const"]


def _leave_unset(field: Json) -> None:
    """Java's client would send an unset list or map as empty, and an unset `Any` as null."""
    if field.get("type") in ("array", "object"):
        field["x-nullable"] = True
    elif field.keys() <= {"description"}:
        field["allOf"] = [{"$ref": SCHEMAS + _ANY_VALUE}]
        field["x-go-type-skip-optional-pointer"] = True  # or the reference makes it `*any` in Go


def _allow_new_keys(schema: Json) -> None:
    """Java's client would refuse an answer to which a later release has added a key."""
    if "properties" in schema:
        schema.setdefault("additionalProperties", True)


def _omit_unset(field: Json) -> None:
    """Go's client would send an unset field as null, which may delete something."""
    if _NULL in field.get("anyOf", ()):
        field["x-omitempty"] = True


def _optional_fields(schema: Json) -> Iterator[Json]:
    for name, field in schema.get("properties", {}).items():
        if name not in schema.get("required", ()):
            yield field


def _names_used_by(parts: Iterable[object], named: Json) -> set[str]:
    """Return the named schemas that parts of a description refer to, also through others."""
    names: set[str] = set()
    unread = list(parts)
    while unread:
        for part in _objects_in(unread.pop()):
            name = part.get("$ref", "").removeprefix(SCHEMAS)
            if name in named and name not in names:
                names.add(name)
                unread.append(named[name])
    return names


def _objects_in(value: object) -> Iterator[Json]:
    if isinstance(value, dict):
        yield value
        value = list(value.values())
    if isinstance(value, list):
        for member in value:
            yield from _objects_in(member)
