"""Threads and tasks that do not outlive the files and sockets that they use."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from connectors.timing import shielded

T = TypeVar("T")


async def in_thread(call: Callable[..., T], *args: Any) -> T:
    """Call in a thread; when cancelled, wait for its end first: it uses an open file."""
    running = asyncio.ensure_future(asyncio.to_thread(call, *args))
    try:
        return await shielded(running)
    except asyncio.CancelledError:
        await asyncio.wait((running,))
        raise


class Tasks:
    """The tasks of one move. Unlike a `TaskGroup`, it raises the first error as it is."""

    def __init__(self) -> None:
        self._running: set[asyncio.Task[Any]] = set()
        self._failure: asyncio.Future[BaseException] = asyncio.Future()

    def start(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run something on the side."""
        task = asyncio.ensure_future(work)
        self._running.add(task)
        task.add_done_callback(self._on_done)
        return task

    async def run(self, work: Coroutine[Any, Any, None]) -> None:
        """Run the main work until it ends or any task fails, and then end all tasks."""
        try:
            main = self.start(work)
            await asyncio.wait((main, self._failure), return_when=asyncio.FIRST_COMPLETED)
            if self._failure.done():
                raise self._failure.result()
        finally:
            for task in self._running:
                task.cancel()
            await asyncio.gather(*self._running, return_exceptions=True)

    def _on_done(self, task: asyncio.Task[Any]) -> None:
        self._running.discard(task)
        error = None if task.cancelled() else task.exception()
        if error is not None and not self._failure.done():
            self._failure.set_result(error)
