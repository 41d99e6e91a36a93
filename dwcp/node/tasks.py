"""Background work of a node. An error that it does not handle itself ends the node."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from typing import Any

Fail = Callable[[BaseException], None]


def add_task(app: Any, work: Callable[[], Awaitable[None]], fail: Fail) -> None:
    """Run `work` while a Faust app does."""
    app.task(failing(work, fail))


def failing(work: Callable[[], Awaitable[Any]], fail: Fail) -> Callable[[], Awaitable[None]]:
    """Wrap `work` for Faust, which would only log its error."""

    async def task() -> None:
        try:
            await work()
        except Exception as error:
            fail(error)
            raise

    task.__qualname__ = work.__qualname__
    return task


@contextlib.asynccontextmanager
async def running(jobs: Iterable[Coroutine[Any, Any, None]], fail: Fail) -> AsyncIterator[None]:
    """Run `jobs` during the block."""

    def ended(task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            fail(error)

    tasks = [asyncio.create_task(job) for job in jobs]
    for task in tasks:
        task.add_done_callback(ended)
    try:
        yield
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
