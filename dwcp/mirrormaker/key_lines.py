"""Parses JSON and YAML into mappings whose keys know their lines, for messages. Pure."""

import json
import re
from typing import Any, Final

import yaml

from schemas.text.strict_json import parse_json
from schemas.text.strict_yaml import parse_yaml

_STRING: Final = re.compile(r'\n|"(?:[^"\\]++|\\.)*+"(?=(\s*+:)?)')


class Key(str):  # noqa: SLOT000 - it needs attributes
    """A key of a mapping; `has_block` if its value stands below it, line for line."""

    line = 0
    has_block = False


def line_of(key: object) -> int:
    """Return 0 if the line is unknown."""
    return key.line if isinstance(key, Key) else 0


def json_with_lines(text: str) -> Any:
    """Return the value of JSON text; raises TextError."""
    parse_json(text)
    line = 1

    # `json` tells no positions, so each key carries its line through the parser.
    def numbered(token: re.Match[str]) -> str:
        nonlocal line
        line += token[0] == "\n"
        return f'"{line}:{token[0][1:]}' if token[1] else token[0]

    def mapping(pairs: list[tuple[str, Any]]) -> dict[Key, Any]:
        parts = ((key.partition(":"), value) for key, value in pairs)
        return {_key(name, int(number)): value for (number, _, name), value in parts}

    return json.loads(_STRING.sub(numbered, text), object_pairs_hook=mapping)


def yaml_with_lines(text: str) -> Any:
    """Return the value of one YAML document; raises TextError."""
    document, repeated_keys = parse_yaml(text)
    if repeated_keys:
        raise repeated_keys[0]
    return _located(document, next(yaml.compose_all(text, yaml.SafeLoader), None))


def _located(value: Any, node: yaml.Node | None) -> Any:
    if isinstance(value, list) and isinstance(node, yaml.SequenceNode):
        return [*map(_located, value, node.value)]
    if not (isinstance(value, dict) and isinstance(node, yaml.MappingNode)):
        return value
    yaml.constructor.SafeConstructor().flatten_mapping(node)  # resolves `<<: *anchor`
    nodes = {key_node.value: (key_node, child) for key_node, child in node.value}
    located = {}
    for name, child in value.items():
        key_node, child_node = nodes[name]
        key = _key(name, key_node.start_mark.line + 1)
        key.has_block = getattr(child_node, "style", "") == "|"
        located[key] = _located(child, child_node)
    return located


def _key(name: str, line: int) -> Key:
    key = Key(name)
    key.line = line
    return key
