"""Runs what moves bytes: on uvloop where there is one, with the memory of large frames kept."""

import asyncio
import gc
from collections.abc import Coroutine
from typing import Any, Final, TypeVar

from transport.aio.garbage import CHECK_S, collect_on_growth
from transport.aio.memory import keep_large_buffers

T = TypeVar("T")

# With Python's 700, each pass over thousands of partitions starts many needless collections.
YOUNG_OBJECTS_MAX: Final = 60_000


def run(main: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine as all that a process does, as `asyncio.run` would."""
    keep_large_buffers()
    gc.set_threshold(YOUNG_OBJECTS_MAX)
    try:
        from uvloop import new_event_loop  # noqa: PLC0415 - Windows has none
    except ImportError:
        return asyncio.run(main)
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        loop = runner.get_loop()
        loop.call_later(CHECK_S, collect_on_growth, loop)
        return runner.run(main)
