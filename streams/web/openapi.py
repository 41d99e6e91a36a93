"""The OpenAPI description: the routes of `openapi.yaml`, with schemas derived from types.

In the file, a response may be written as `{json: [TYPE, ...]}` or `{lines: [TYPE, ...]}`, with
names from `_MODULES`. Its description defaults to the first type's docstring.
"""

import functools
import inspect
import json
import threading
from pathlib import Path
from typing import Any, Final

import yaml
from pydantic import BaseModel, ConfigDict, TypeAdapter
from typing_extensions import is_typeddict

from streams.mirror.model import readiness_rows
from streams.web.answers import (
    common,
    cutover,
    failover,
    federation,
    keys,
    logs,
    mirror,
    mirror_offsets,
    node,
    state,
    workloads,
)

Json = dict[str, Any]

_SCHEMAS: Final = "#/components/schemas/"
_MEDIA_TYPES: Final = {"json": "application/json", "lines": "application/x-ndjson"}
_MODULES: Final = (
    common,
    cutover,
    failover,
    federation,
    keys,
    logs,
    mirror,
    mirror_offsets,
    node,
    readiness_rows,
    state,
    workloads,
)
_TYPES: Final = {
    name: answer
    for module in _MODULES
    for name, answer in inspect.getmembers(module, inspect.isclass)
    if is_typeddict(answer) or BaseModel in answer.__mro__[1:]
}
_BUILDING: Final = threading.Lock()  # it parses source, which fails in two threads of Python 3.11


def description() -> str:
    """Return it as JSON. Built on demand, because it would slow every start of a node."""
    with _BUILDING:
        return _build()


@functools.cache
def _build() -> str:
    document = yaml.safe_load(Path(__file__).with_suffix(".yaml").read_text())
    used_types: set[str] = set()
    for operations in document["paths"].values():
        for operation in operations.values():
            for response in operation["responses"].values():
                used_types.update(_expand(response))
            operation["responses"]["default"] = {"$ref": "#/components/responses/AnyError"}
    document["components"]["schemas"] |= _schemas(used_types)
    return json.dumps(document)


def _expand(response: Json) -> list[str]:
    """Replace a response's short form, and return the types that it names."""
    for short, media_type in _MEDIA_TYPES.items():
        if names := list(response.pop(short, ())):
            choices = [{"$ref": _SCHEMAS + name} for name in names]
            schema = {"anyOf": choices} if len(choices) > 1 else choices[0]
            response["content"] = {media_type: {"schema": schema}}
            response.setdefault("description", inspect.getdoc(_TYPES[names[0]]))
            return names
    return []


def _schemas(names: set[str]) -> Json:
    together: Any = tuple.__class_getitem__(tuple(_TYPES[name] for name in sorted(names)))
    adapter = TypeAdapter[Any](together, config=ConfigDict(use_attribute_docstrings=True))
    schemas: Json = adapter.json_schema(ref_template=_SCHEMAS + "{model}")["$defs"]
    for schema in schemas.values():
        for member in schema.get("properties", {}).values():
            member.pop("title", None)  # code generators would make a type of each
    return schemas
