"""Reads and writes the lines of a dump without rounding their numbers."""

import contextlib
import json
from collections.abc import AsyncGenerator, Mapping
from typing import Any

from dwcp.client.http import NodeAccess, connected
from dwcp.client.shared import Request
from schemas.levels import STATE_HISTORY
from streams.state.tables.formats import exact_json


async def dump_lines(
    url: str, params: Mapping[str, Any], access: NodeAccess
) -> AsyncGenerator[dict[str, Any], None]:
    """Yield the lines of a list, whose numbers keep their digits; raises `NodeError`."""
    path, level = ("/past", STATE_HISTORY.level) if "at" in params else ("/state", 0)
    request = Request(path, params=params, parse_line=exact_json.load, level=level)
    async with (
        connected(url, request.path, access) as node,
        contextlib.aclosing(node.lines(request)) as lines,
    ):
        async for line in lines:
            yield line


def dump_line_text(line: Mapping[str, Any]) -> str:
    """Write such a line as `json.dumps` does, which takes no `Decimal`."""
    try:
        return json.dumps(line, ensure_ascii=False)
    except TypeError:
        return exact_json.Style(has_spaces=True).dump(line)
