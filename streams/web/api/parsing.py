"""Checks a value against a request type. An error names the field, the value and the remedy."""

import functools
import json
from collections.abc import Mapping
from typing import Any, Final, TypeVar, get_args, get_origin

from pydantic import BaseModel, ValidationError

from schemas.errors import InvalidChangeError
from streams.web.api.fields import INTERNAL, REMEDY

Schema = Mapping[str, Any]
_M = TypeVar("_M", bound=BaseModel)

_ERRORS_MAX: Final = 50_000  # pydantic lists all errors or none, and each takes memory
_NOUNS: Final = {
    "boolean": "true or false",
    "integer": "a whole number",
    "number": "a number",
    "string": "a string",
    "array": "a list",
    "object": "an object",
}
_BOUNDS: Final = {
    "minimum": "from {}",
    "exclusiveMinimum": "above {}",
    "maximum": "up to {}",
    "exclusiveMaximum": "below {}",
    "minLength": "of {} or more characters",
    "maxLength": "up to a length of {}",
    "minItems": "of {} or more items",
    "maxItems": "up to a length of {}",
    "pattern": "that matches {}",
}


def parse(model: type[_M], value: object, name: str = "body") -> _M:
    """Return a value as a request type. `name` is what `InvalidChangeError` calls all of it."""
    try:
        return model.model_validate(value)
    except ValidationError as error:
        if error.error_count() > _ERRORS_MAX:
            raise InvalidChangeError(name, "...", "send what /openapi.json describes") from None
        # A misspelt name also makes a field missing, and explains that.
        first = min(error.errors(), key=lambda detail: detail["type"] != "extra_forbidden")
    raise _translated(first, _schema_of(model), name)


@functools.cache
def names_of(model: type[BaseModel]) -> tuple[str, ...]:
    """Return the names of a type's fields, as a request spells them."""
    return tuple(field.alias or name for name, field in model.model_fields.items())


@functools.cache
def lists_of(model: type[BaseModel]) -> frozenset[str]:
    """Return the names of the fields that are lists."""
    return frozenset(
        field.alias or name
        for name, field in model.model_fields.items()
        if any(get_origin(kind) is list for kind in (field.annotation, *get_args(field.annotation)))
    )


@functools.cache
def _schema_of(model: type[BaseModel]) -> Schema:
    return model.model_json_schema()


def _translated(error: Mapping[str, Any], root: Schema, name: str) -> InvalidChangeError:
    field = ""
    parent = schema = _plain(root, root)
    for step in error["loc"]:
        if schema.get("type") not in ("object", "array"):  # the step names a choice or a repeat
            break
        field += f"[{step}]" if isinstance(step, int) else f".{step[:100]}"
        parent = schema
        schema = _plain(_member(parent, step), root)
    if error["type"] == "extra_forbidden":
        fields = parent.get("properties", {})
        known = ", ".join(known for known in fields if INTERNAL not in fields[known])
        remedy = f"known are {known}" if known else "leave it out"
    elif error["type"] == "value_error":
        remedy = str(error["ctx"]["error"])
    elif error["type"] == "string_unicode":
        remedy = "write valid Unicode, without lone surrogates"
    else:
        remedy = schema.get(REMEDY) or f"give {_wanted(schema, root)}"
    value = None if error["type"] == "missing" else error["input"]
    return InvalidChangeError(field.removeprefix(".") or name, value, remedy)


def _member(schema: Schema, step: int | str) -> Schema:
    others = schema.get("items") or schema.get("additionalProperties")
    member = schema.get("properties", {}).get(step, others)
    return member if isinstance(member, dict) else {}


def _plain(schema: Schema, root: Schema) -> Schema:
    """Return a schema without its reference, and without null as a choice."""
    own = {key: value for key, value in schema.items() if key not in ("$ref", "anyOf")}
    if "$ref" in schema:
        return _plain(root["$defs"][schema["$ref"].rpartition("/")[2]] | own, root)
    choices = [choice for choice in schema.get("anyOf", ()) if choice.get("type") != "null"]
    if len(choices) == 1:
        return _plain(choices[0] | own, root)
    return own | {"anyOf": choices} if choices else own


def _wanted(schema: Schema, root: Schema) -> str:
    if "anyOf" in schema:
        return ", or ".join(_wanted(_plain(choice, root), root) for choice in schema["anyOf"])
    if "const" in schema:
        return json.dumps(schema["const"])
    if "enum" in schema:
        return f"one of {', '.join(str(choice) for choice in schema['enum'] if choice != '')}"
    words = [_NOUNS.get(str(schema.get("type")), "a value")]
    for key, text in _BOUNDS.items():
        if key in schema and (key, schema[key]) != ("minLength", 0):
            words.append(text.format(schema[key]))
    if "required" in schema:
        words.append(f"with {', '.join(schema['required'])}")
    return " ".join(words)
