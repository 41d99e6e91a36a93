"""An event loop whose clock jumps to the next timer, and threads that take turns with it.

Hours of waiting take no time, and what a run does depends on its dice alone: also code that blocks
runs on the loop's thread, as a greenlet that lets the others go on while it waits.
"""

import asyncio
import contextlib
import contextvars
import heapq
import itertools
import selectors
from collections.abc import Callable, Coroutine, Iterator
from typing import Any, Final, TypeVar
from unittest.mock import patch

from greenlet import getcurrent, greenlet

T = TypeVar("T")

WALL_S: Final = 1_767_225_600  # when the simulated clocks begin: 2026-01-01
OWNER: Final = contextvars.ContextVar[Any]("OWNER", default=None)  # whose tasks are begun


class _Selector(selectors.DefaultSelector):
    """Never waits: the time that it was asked to wait has passed."""

    now_s = 0.0
    steps = 0

    def select(self, timeout: float | None = None) -> Any:
        assert timeout is not None, "nothing is left to happen: everybody waits for ever"
        self.now_s += max(0.0, timeout)
        self.steps += 1
        return []


class _Task(asyncio.Task[Any]):
    """A task whose place in sets does not depend on its address."""

    def __init__(self, work: Any, *, number: int, **settings: Any) -> None:
        self.number = number
        self.owner = OWNER.get()
        super().__init__(work, **settings)

    def __hash__(self) -> int:
        return self.number


class _Future(asyncio.Future[Any]):
    """Likewise."""

    number = 0

    def __hash__(self) -> int:
        return self.number


class VirtualTimeLoop(asyncio.SelectorEventLoop):
    """Code under it takes the time from `loop.time()`, or runs within `virtual_process`.

    Attributes:
        steps: Turns of the loop so far.
        thread_delay_s: How long it takes until a thread begins, or is heard again.
    """

    def __init__(self) -> None:
        self._clock = _Selector()
        self.thread_delay_s: Callable[[], float] = lambda: 0.0
        super().__init__(self._clock)
        self._future_numbers = itertools.count()
        numbers = itertools.count()
        self.set_task_factory(
            lambda loop, work, **settings: _Task(work, number=next(numbers), loop=loop, **settings)
        )

    def create_future(self) -> asyncio.Future[Any]:
        future = _Future(loop=self)
        future.number = next(self._future_numbers)
        return future

    def time(self) -> float:
        return self._clock.now_s

    @property
    def steps(self) -> int:
        return self._clock.steps

    def cancel_all_of(self, owner: object) -> list[_Task]:
        """Cancel the tasks that came of what an owner began, and return them."""
        tasks = [task for task in asyncio.all_tasks(self) if isinstance(task, _Task)]
        return [task for task in sorted(tasks, key=hash) if task.owner is owner and task.cancel()]

    # asyncio's own versions of the next four spend up to a tenth of the CPU time on layers
    # of calls and on its debug mode.
    get_debug = staticmethod(bool)  # type: ignore[assignment]

    def call_soon(self, callback: Any, *args: Any, context: Any = None) -> Any:  # type: ignore[override]
        self._check_closed()
        handle = asyncio.Handle(callback, args, self, context)
        self._ready.append(handle)
        return handle

    def call_later(self, delay: float, callback: Any, *args: Any, context: Any = None) -> Any:  # type: ignore[override]
        return self.call_at(self._clock.now_s + delay, callback, *args, context=context)

    def call_at(self, when: float, callback: Any, *args: Any, context: Any = None) -> Any:  # type: ignore[override]
        """Timers fire up to a nanosecond early. One that is then set again must not stop time."""
        if 0 < when - self._clock.now_s < 1e-9:
            self._clock.now_s = when
        self._check_closed()
        timer = asyncio.TimerHandle(when, callback, args, self, context)
        heapq.heappush(self._scheduled, timer)
        timer._scheduled = True
        return timer

    def call_soon_threadsafe(self, callback: Any, *args: Any, context: Any = None) -> Any:  # type: ignore[override]
        return self.call_soon(callback, *args, context=context)

    def run_in_executor(self, executor: Any, func: Any, *args: Any) -> Any:  # type: ignore[override]
        """Run a function beside the loop, in its turn."""
        assert executor is None, "only the loop's own executor is simulated"
        future = self.create_future()

        def answer(result: Any, error: BaseException | None) -> None:
            if future.done():
                return  # nobody waits any more
            if error is not None:
                future.set_exception(error)
            else:
                future.set_result(result)

        def work() -> None:
            result, failure = None, None
            try:
                result = func(*args)
            except Exception as error:  # noqa: BLE001 - it is the caller's
                failure = error
            self.call_later(self.thread_delay_s(), answer, result, failure)

        self.call_later(self.thread_delay_s(), greenlet(work).switch)
        return future


class VirtualCondition:
    """Stands in for `threading.Condition`: only one thread runs at a time, so nothing is locked."""

    def __init__(self) -> None:
        self._waiting: list[greenlet] = []

    def __enter__(self) -> None:
        """See `threading.Condition`."""

    def __exit__(self, *_: object) -> None:
        """See `threading.Condition`."""

    def wait(self) -> None:
        self._waiting.append(getcurrent())
        _pause()

    def notify_all(self) -> None:
        waiting, self._waiting = self._waiting, []
        for one in waiting:
            asyncio.get_running_loop().call_soon(one.switch)


class VirtualThread:
    """Stands in for `threading.Thread`."""

    def __init__(self, target: Callable[..., None], args: tuple[Any, ...], **_: Any) -> None:
        self._ended = VirtualCondition()

        def run() -> None:
            try:
                target(*args)
            finally:
                self._ended.notify_all()

        self._greenlet = greenlet(run)
        self._greenlet.gr_context = contextvars.copy_context()

    def start(self) -> None:
        asyncio.get_running_loop().call_soon(self._greenlet.switch)

    def is_alive(self) -> bool:
        return not self._greenlet.dead

    def join(self, _: float) -> None:
        if self.is_alive():
            self._ended.wait()


def call_later_outside(delay_s: float, callback: Any, *args: Any) -> asyncio.TimerHandle:
    """Set a timer of the network or of a server, which belongs to no `OWNER`."""
    loop = asyncio.get_running_loop()
    return loop.call_later(delay_s, callback, *args, context=contextvars.Context())


def sleep(seconds: float) -> None:
    """Let a thread sleep."""
    asyncio.get_running_loop().call_later(seconds, getcurrent().switch)
    _pause()


def _pause() -> None:
    """Let the loop go on, until somebody switches back."""
    loop = getcurrent().parent
    assert loop is not None, "the loop itself must not block"
    loop.switch()


@contextlib.contextmanager
def virtual_clocks(loop: asyncio.AbstractEventLoop) -> Iterator[None]:
    """Give all code the loop's clock. Whatever is timed by the CPU's clock takes 0.1 ms."""
    cpu_ns = itertools.count(step=100_000)
    clocks = patch.multiple(
        "time",
        monotonic=loop.time,
        monotonic_ns=lambda: round(loop.time() * 1e9),
        time=lambda: WALL_S + loop.time(),
        time_ns=lambda: WALL_S * 1_000_000_000 + round(loop.time() * 1e9),
        thread_time=lambda: next(cpu_ns) / 1e9,
        thread_time_ns=cpu_ns.__next__,
    )
    with clocks, patch("transport.aio.cpu_watch.waited_ns", lambda: 0):
        yield


@contextlib.contextmanager
def virtual_process(loop: VirtualTimeLoop) -> Iterator[None]:
    """Give all code the loop's clock, and threads that take turns."""
    with (
        virtual_clocks(loop),
        patch.multiple("threading", Thread=VirtualThread, Condition=VirtualCondition),
    ):
        yield


def run(main: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine to its end in virtual time."""
    with asyncio.Runner(loop_factory=VirtualTimeLoop) as runner, virtual_clocks(runner.get_loop()):
        return runner.run(main)
