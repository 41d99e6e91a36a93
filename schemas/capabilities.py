"""Fields of link messages that only some sessions carry.

Avro's binary encoding has no field tags, so both ends of a link must use the same fields. A new
field therefore has a default, and names its feature from `schemas.levels`:

    {"name": "leader_epoch", "type": "int", "default": -1, "capability": "leader epochs"}

It is on the wire only in sessions of that feature's level. The other names in the schemas are of
fields that a build or a tunnel leaves out.
"""

from collections.abc import Collection, Iterator
from typing import Any

from fastavro.schema import parse_schema


def capabilities_in(schema: Any) -> Iterator[str]:
    """Yield the capability of every field that names one, at any depth of a schema's JSON."""
    if isinstance(schema, dict):
        if "capability" in schema:
            assert "default" in schema, f"field {schema['name']} needs a default for older peers"
            yield schema["capability"]
        for key in ("fields", "type", "items", "values"):
            yield from capabilities_in(schema.get(key))
    elif isinstance(schema, list):
        for item in schema:
            yield from capabilities_in(item)


def restrict(schema: Any, capabilities: Collection[str]) -> Any:
    """Return a parsed schema without the fields of other capabilities."""
    # A dropped field may hold the definition of a named type, so each is defined at its first use.
    undefined: dict[str, Any] = {}
    parse_schema(schema, undefined)

    def visit(node: Any) -> Any:
        if isinstance(node, list):
            return [visit(branch) for branch in node]
        name = node if isinstance(node, str) else node.get("name")
        if name is not None:
            if name not in undefined:
                return name
            node = undefined.pop(name)
        result = {key: value for key, value in node.items() if not key.startswith("__")}
        for key in result.keys() & {"items", "values"}:
            result[key] = visit(node[key])
        if "fields" in node:
            result["fields"] = [
                field | {"type": visit(field["type"])}
                for field in node["fields"]
                if "capability" not in field or field["capability"] in capabilities
            ]
        return result

    return parse_schema(visit(schema))
