"""What a request brings."""

import json
from collections.abc import Callable
from typing import Any

from aiohttp import web

from schemas.errors import InvalidChangeError


async def read_json(request: web.Request, parse: Callable[[bytes], Any] = json.loads) -> Any:
    """Return the body's value, whatever charset it says to be in.

    Raises:
        InvalidChangeError: It is no JSON.
    """
    try:
        return parse(await request.read())
    except (ValueError, RecursionError) as error:
        raise InvalidChangeError("body", "", f"send JSON ({error})") from error


async def read_fields(request: web.Request, region: str = "") -> dict[str, Any]:
    """Return the body's fields.

    Args:
        request: What was asked.
        region: Ours, where the field `to` may name the region that is to act; it is left out.

    Raises:
        InvalidChangeError: It is no JSON object, or another region is to act.
    """
    body = await read_json(request)
    if not isinstance(body, dict):
        raise InvalidChangeError("body", body, "send an object")
    if region and (target := body.pop("to", region)) != region:
        remedy = f"this node is in {region}: ask one of that region (--url)"
        raise InvalidChangeError("to", target, remedy)
    return body


def is_dry_run(request: web.Request) -> bool:
    """Tell whether a change is only to be checked, not made."""
    return "true" in request.query.getall("dry_run", ())
