"""Runs coroutines side by side, but spares a lone one the cost of a task."""

import asyncio
from collections.abc import Awaitable, Iterable
from typing import TypeVar

_T = TypeVar("_T")


async def gather(works: Iterable[Awaitable[_T]]) -> list[_T]:
    """As `asyncio.gather`. A task would cost three turns of the event loop."""
    works = [*works]
    if len(works) == 1:
        return [await works[0]]
    return await asyncio.gather(*works)
