"""Lists in pages: each answer names the token with which to ask for what comes after it."""

import base64
import heapq
import json
from collections.abc import Callable, Iterable
from typing import Any, Final, TypeVar

from aiohttp import web

from schemas.errors import InvalidChangeError

LIMIT: Final = 50
LIMIT_MAX: Final = 1_000

T = TypeVar("T")
Key = tuple[Any, ...]


def page_of(
    request: web.Request, items: Iterable[T], key: Callable[[T], Key]
) -> tuple[list[T], str | None]:
    """Return the page that a request asks for by `limit` and `page`, and the next one's token.

    Args:
        request: The request.
        items: All of them, in any order.
        key: Their order, total; JSON values.

    Raises:
        InvalidChangeError: One of the two is wrong.
    """
    most = LIMIT_MAX + ("scope" in request.query)  # a node asks for one more than its reader did
    limit = whole_number(request, "limit", LIMIT, most)
    after = page_start(request)
    left = (item for item in items if after is None or key(item) > after)
    found = heapq.nsmallest(limit + 1, left, key=key)
    if len(found) <= limit:
        return found, None
    return found[:limit], _write(key(found[limit - 1]))


def page_start(request: web.Request) -> Key | None:
    """Return the key that a page follows, unless it is the first; raises `InvalidChangeError`."""
    token = request.query.get("page")
    return None if token is None else _read(token)


def whole_number(request: web.Request, name: str, default: int, most: int) -> int:
    """Return a number of the query, 0 to `most`; `InvalidChangeError` when it is none."""
    text = request.query.get(name, str(default))
    if not text.isdecimal() or int(text) > most:
        raise InvalidChangeError(name, text, f"give a whole number up to {most}")
    return int(text)


def _write(key: Key) -> str:
    return base64.urlsafe_b64encode(json.dumps(key).encode()).decode().rstrip("=")


def _read(token: str) -> Key:
    try:
        found = json.loads(base64.urlsafe_b64decode(token + "=" * (-len(token) % 4)))
        return tuple(found)
    except (ValueError, TypeError) as error:
        raise InvalidChangeError("page", token, "pass `next` from the previous page") from error
