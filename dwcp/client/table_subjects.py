"""Tells whether the subject of an erasure can be the id of a table's row."""

import contextlib
import re
from typing import Any, Final

from dwcp.client.http import NodeAccess, get_lines
from schemas.errors import EventError, NodeError
from streams.state.tables.formats import JSON, TEXT, Shape
from streams.state.tables.formats.keys import ANY_VALUE, form_of_keys, may_be_key
from streams.state.tables.rows import entity_type_of, row_type_of
from streams.state.tables.shapes import SHAPE_TYPE, Part, UsedShape
from streams.topics import TABLES

_UNREADABLE: Final = (EventError, LookupError, TypeError, ValueError)
_STRUCT: Final = "Struct{"  # begins a key from Kafka Connect's StringConverter


async def unmatched_forms(subject: str, url: str, access: NodeAccess) -> list[str]:
    """Return the forms of a table's ids if a subject has none of them; else nothing.

    The entities tell them, so the asked region need not run the table.
    """
    table, _, key = subject.partition("/")
    try:
        forms = await _Table(table, url, access).unmatched_forms(key)
    except NodeError:  # this must not hold up an erasure, which reports a failing node itself
        return []
    return [f"{table}/{form}" for form in forms]


class _Table:
    """A key-space that may be a table's. Its coroutines raise `NodeError`."""

    def __init__(self, name: str, url: str, access: NodeAccess) -> None:
        self._name = name
        self._url = url
        self._access = access

    async def unmatched_forms(self, key: str) -> list[str]:
        first = await self._entities(f"{self._name}/", limit="1")
        if any(row_type_of(line["type"]) is None for line in first) or await self._has_had(key):
            return []
        if await self._has_had(f'"{key}"'):  # a JSON string counts as text, with its quotes
            return [f'"{ANY_VALUE}"']
        first_key = first[0]["entity"].partition("/")[2] if first else ""
        if first_key.startswith(_STRUCT) and not key.startswith(_STRUCT):
            return [re.sub(r"=[^,}]*", f"={ANY_VALUE}", first_key)]
        shapes = await self._shapes()
        keys = shapes[Part.KEY]
        if not keys or any(may_be_key(key, shape) for shape in keys):
            return []
        types = [row_type_of(line["type"]) for line in first]  # which may have marks
        is_text = any(one and one.key == TEXT.name for one in types)
        if is_text or await self._has_text_keys({JSON, *shapes[Part.VALUE]}):
            return []
        return sorted({form_of_keys(shape) for shape in keys})

    async def _has_had(self, key: str) -> bool:
        subject = f"{self._name}/{key}"
        entities = await self._entities(subject, deleted="true")
        return any(f"{line['entity']}/".startswith(f"{subject}/") for line in entities)

    async def _shapes(self) -> dict[Part, set[Shape]]:
        shapes: dict[Part, set[Shape]] = {part: set() for part in Part}
        for entity in await self._entities(f"{TABLES}{self._name}/", type=SHAPE_TYPE):
            with contextlib.suppress(*_UNREADABLE):
                used = UsedShape.from_json(entity["document"])
                shapes[used.part].add(used.shape)
        return shapes

    async def _has_text_keys(self, values: set[Shape]) -> bool:
        """Every region knows plain text, so no entity describes it."""
        for value in values:
            entity_type = entity_type_of(TEXT.name, value.name)
            if await self._entities(f"{self._name}/", type=entity_type, limit="1"):
                return True
        return False

    async def _entities(self, prefix: str, **params: str) -> list[dict[str, Any]]:
        lines = get_lines(self._url, "/state", {"prefix": prefix, **params}, self._access)
        return [line async for line in lines if "entity" in line]
