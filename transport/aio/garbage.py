"""Runs the cycle collector when buffers pile up.

Python decides on a collection by counting objects. An ended link session is only a few hundred
objects in cycles, but they hold whatever was in flight, which may be tens of megabytes.
"""

import asyncio
import gc
from typing import Final

from transport.aio.memory import malloc_bytes

CHECK_S: Final = 10
GROWTH_BYTES: Final = 32 << 20
MANY_OBJECTS: Final = 100_000
_GENERATIONS: Final = range(3)


def collect_on_growth(loop: asyncio.AbstractEventLoop, live_bytes_max: int = 0) -> None:
    """Collect whenever far more is allocated than has ever survived, until the loop is closed.

    The mark never falls, so buffers that come and go under load cause no further collections.
    """
    used_bytes = malloc_bytes()
    if used_bytes is None:
        return
    if used_bytes > live_bytes_max + GROWTH_BYTES and gc.isenabled():
        gc.collect()
        live_bytes_max = max(live_bytes_max, malloc_bytes() or 0)
    loop.call_later(CHECK_S, collect_on_growth, loop, live_bytes_max)


def is_worth_freezing() -> bool:
    """Tell whether so many objects are unfrozen that a full collection is a noticeable pause.

    Freezing has a price: the cycles of the sessions that are open then are never freed.
    """
    # No bytecode may run while a list lives: a thread could take over, and fail with `SystemError`
    # because the list refers to a tuple that it is still building.
    object_count = sum(map(len, map(gc.get_objects, _GENERATIONS)))
    return object_count > MANY_OBJECTS
