"""What the audit log keeps of a request's body: the settings that its operation declares. Pure.

Anything else may be a password or a user's data, and so may the name of an undeclared field.
"""

from collections.abc import Iterable, Iterator
from functools import cache
from typing import Any, Final, NamedTuple

from pydantic import TypeAdapter

from schemas.safe_text import HIDDEN
from streams.web.api.fields import UNAUDITED
from streams.web.api.operation import AnyOperation, RawBody
from streams.web.api.parsing import Schema

_JSON_TYPES: Final = {
    bool: ("boolean",),
    int: ("integer", "number"),
    float: ("integer", "number"),
    str: ("string",),
    list: ("array",),
    dict: ("object",),
}


class Audited(NamedTuple):
    """A body as it is recorded, and how many of its fields were left out."""

    content: Any
    undeclared_count: int = 0


class _Type(NamedTuple):
    """A schema, and the definitions that it refers to."""

    schema: Schema
    definitions: Schema

    def part(self, schema: Schema) -> "_Type":
        return self._replace(schema=schema)


def audited(operation: AnyOperation, body: object) -> Audited:
    """Keep the declared fields of a JSON body. Hide values that are `Unaudited` or mistyped."""
    content = _kept(body, _types_of(operation))
    if isinstance(body, dict) and isinstance(content, dict):
        undeclared_count = len(body) - len(content)
        return Audited(content, undeclared_count)
    return Audited(content)


@cache
def _types_of(operation: AnyOperation) -> list[_Type]:
    body = operation.body.described if isinstance(operation.body, RawBody) else operation.body
    # Some bodies also take a field by its name in Python, such as `source` for `from`.
    schemas = [
        TypeAdapter(kind).json_schema(by_alias=by_alias)
        for kind in (body or dict, operation.also_audited or dict)
        for by_alias in (True, False)
    ]
    return [_Type(schema, schema.get("$defs", {})) for schema in schemas]


def _kept(value: object, types: Iterable[_Type]) -> Any:
    if value is None:
        return None
    fitting = [choice for kind in types for choice in _choices(kind) if _fits(value, choice.schema)]
    if not fitting:
        return HIDDEN
    if isinstance(value, list):
        item_types = [kind.part(kind.schema.get("items", {})) for kind in fitting]
        return [_kept(item, item_types) for item in value]
    if isinstance(value, dict):
        members = ((name, [*_member_types(name, fitting)]) for name in value)
        return {name: _kept(value[name], kinds) for name, kinds in members if kinds}
    return value


def _choices(kind: _Type) -> Iterator[_Type]:
    schema = kind.schema
    if UNAUDITED in schema or "contentEncoding" in schema:
        return
    if "$ref" in schema:
        yield from _choices(kind.part(kind.definitions[schema["$ref"].rpartition("/")[2]]))
    elif "anyOf" in schema:
        for choice in schema["anyOf"]:
            yield from _choices(kind.part(choice))
    else:
        yield kind


def _fits(value: object, schema: Schema) -> bool:
    return schema.get("type") in _JSON_TYPES[type(value)] and value in schema.get("enum", [value])


def _member_types(name: str, objects: Iterable[_Type]) -> Iterator[_Type]:
    for kind in objects:
        others = kind.schema.get("additionalProperties")
        member = kind.schema.get("properties", {}).get(name, others)
        if isinstance(member, dict):
            yield kind.part(member)
