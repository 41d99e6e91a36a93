"""Lists in pages: each answer names the token with which to ask for what comes after it. Pure."""

import base64
import heapq
import json
from collections.abc import Callable, Iterable
from typing import Any, Final, TypeVar

from schemas.errors import InvalidChangeError
from streams.web.api.console import PagingQuery

_REMEDY: Final = "pass `next` from the previous page"

T = TypeVar("T")
Key = tuple[Any, ...]


def page_of(
    query: PagingQuery, items: Iterable[T], key: Callable[[T], Key]
) -> tuple[list[T], str | None]:
    """Return a page and the next one's token. `key` gives JSON values that order all items."""
    after = page_start(query)
    try:
        left = [item for item in items if key(item) > after]
    except TypeError as error:  # it is a token of another list
        raise InvalidChangeError("page", query.page, _REMEDY) from error
    page = heapq.nsmallest(query.limit, left, key=key)
    if len(page) == len(left):
        return page, None
    last_key = key(page[-1]) if page else after
    return page, base64.urlsafe_b64encode(json.dumps(last_key).encode()).decode().rstrip("=")


def page_start(query: PagingQuery) -> Key:
    """Return the key that a page follows; raises `InvalidChangeError`."""
    if (token := query.page) is None:
        return ()
    try:
        return tuple(json.loads(base64.urlsafe_b64decode(token + "=" * (-len(token) % 4))))
    except (ValueError, TypeError, RecursionError) as error:
        raise InvalidChangeError("page", token, _REMEDY) from error
