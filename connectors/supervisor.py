"""The supervisor of a node's background tasks.

A task is vital: an error that leaves it ends the node, because its state may be unsound. Work that
can safely begin again runs under `connectors.retries`, which tells the supervisor while it fails.

Tasks find their supervisor in their context, so several nodes can share a process. Outside a node
there is none, and failures are only logged.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextvars import ContextVar
from typing import Final, NamedTuple

from schemas.errors import NodeError

Fail = Callable[[BaseException], None]
Work = Callable[[], Awaitable[object]]

SUPERVISOR: Final = ContextVar["Supervisor | None"]("supervisor", default=None)
_MODULE: Final = ContextVar("module", default="kafka")


class Failure(NamedTuple):
    """Why a task does not work now, and the module in whose health that shows.

    Attributes:
        region: The other region that the task works with, if there is one.
    """

    module: str
    cause: str
    region: str = ""


class Supervisor:
    """Knows which tasks of one node fail.

    Args:
        fail: Ends the node.
        screen: Sees each error before it is retried, and may end the process.
    """

    def __init__(self, fail: Fail, screen: Fail = lambda _: None) -> None:
        self.fail = fail
        self.screen = screen
        self._failures: dict[object, Failure] = {}
        self._warnings: dict[object, Failure] = {}

    @property
    def failures(self) -> list[Failure]:
        """The distinct current failures, oldest first."""
        return list(dict.fromkeys(self._failures.values()))

    @property
    def warnings(self) -> list[Failure]:
        """Likewise for optional work, without which the node still does its job."""
        return list(dict.fromkeys(self._warnings.values()))

    def show(
        self, task: object, cause: str, region: str = "", *, is_optional: bool = False
    ) -> None:
        """Show a task in the health of the caller's module, until `forget`."""
        shown = self._warnings if is_optional else self._failures
        shown[task] = Failure(_MODULE.get(), cause, region)

    def forget(self, task: object) -> None:
        """Stop showing a task, because it works again or has ended."""
        self._failures.pop(task, None)
        self._warnings.pop(task, None)

    @contextlib.contextmanager
    def supervising(self) -> Iterator[None]:
        """Hear of the failures in this block, and in all tasks that descend from it."""
        token = SUPERVISOR.set(self)
        try:
            yield
        finally:
            SUPERVISOR.reset(token)


def supervised(work: Work) -> Callable[[], Awaitable[None]]:
    """Make `work` a vital task of the caller's node and module, whoever starts it later."""
    supervisor = SUPERVISOR.get()
    assert supervisor is not None, "only a node has vital tasks"
    module = _MODULE.get()

    async def run() -> None:
        SUPERVISOR.set(supervisor)
        _MODULE.set(module)
        with vital(supervisor.fail):
            await work()

    run.__qualname__ = getattr(work, "__qualname__", module)  # for Faust's log
    return run


@contextlib.asynccontextmanager
async def running(jobs: Iterable[Work]) -> AsyncIterator[None]:
    """Run vital tasks during the block."""
    tasks = [asyncio.ensure_future(supervised(job)()) for job in jobs]
    try:
        yield
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


@contextlib.contextmanager
def in_module(name: str) -> Iterator[None]:
    """Count this block, and the tasks that it starts, towards a module's health."""
    token = _MODULE.set(name)
    try:
        yield
    finally:
        _MODULE.reset(token)


@contextlib.contextmanager
def vital(fail: Fail) -> Iterator[None]:
    """End the node if the block fails. Faust and asyncio would only log the error."""
    try:
        yield
    except asyncio.CancelledError:
        task = asyncio.current_task()
        if task is not None and not task.cancelling():
            fail(NodeError("a vital task ended, because something that it awaited was cancelled"))
        raise
    except Exception as error:
        fail(error)
        raise
