"""How background work is tried again: with backoff, logged once, and shown in health meanwhile.

Pauses have no jitter: a region has few nodes, and a simulation must repeat exactly.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterable, Iterator
from typing import Final, NoReturn, Self, TypeVar

import structlog

from connectors.supervisor import SUPERVISOR, Supervisor, Work
from schemas.errors import DwcpError, LogError, WriterFencedError
from schemas.safe_text import safe_text

log = structlog.get_logger(__name__)

FIRST_PAUSE_S: Final = 0.1
PAUSE_MAX_S: Final = 1.0  # so that work goes on soon after an outage
BUG_PAUSE_MAX_S: Final = 10.0  # a bug seldom passes, and beginning again may be costly
STEADY_S: Final = 15.0  # endless work that has run for so long works again
_DOUBLINGS_MAX: Final = 20

_T = TypeVar("_T")


def backoff_s(failure_count: int, max_s: float = PAUSE_MAX_S) -> float:
    """Return the pause after so many failures in a row."""
    return min(FIRST_PAUSE_S * 2.0 ** min(failure_count - 1, _DOUBLINGS_MAX), max_s)


def describe(error: BaseException) -> str:
    """Return an error as text for a status, without users' values or a bug's message."""
    if _is_bug(error):
        return f"unexpected {type(error).__name__}: see this node's log"
    return safe_text(error) or type(error).__name__


class Retries:
    """The failures of one piece of work, and the pauses between its attempts.

    Most callers need `until_done`, `repeat` or `keep_running`. A loop of another shape uses
    `attempt` and `pause` inside `with retries`, whose end takes the work out of health.

    Args:
        event: Names a failure in the log and in health, together with `fields`. Of those, `source`
            or `peer` names the other region whose loss would explain it.
        on: The errors to retry, also in groups. `Exception` includes bugs, and suits only work
            whose state is sound wherever it fails. `WriterFencedError` is retried only if it is
            named itself, because a new writer would fence the rightful one.
        has_own_status: The caller shows the failure in a status of its own, which health judges.
        is_optional: The node does its job without this work, so a failure is only a warning.

    Attributes:
        error: Why the work fails; None while it does not.
    """

    def __init__(
        self,
        event: str,
        *,
        on: type[Exception] | tuple[type[Exception], ...] = LogError,
        pause_max_s: float = PAUSE_MAX_S,
        has_own_status: bool = False,
        is_optional: bool = False,
        **fields: object,
    ) -> None:
        self.error: BaseException | None = None
        self._event = event
        self._retried = on if isinstance(on, tuple) else (on,)
        self._pause_max_s = pause_max_s
        self._has_own_status = has_own_status
        self._is_optional = is_optional
        self._fields = fields
        self._clearing: asyncio.TimerHandle | None = None
        self._failure_count = 0
        self._supervisor: Supervisor | None = None

    def __enter__(self) -> Self:
        """Begin a loop."""
        return self

    def __exit__(self, *_: object) -> None:
        """Take work that has ended out of health."""
        self.clear()

    @property
    def trouble(self) -> str:
        """The error as text; empty while there is none."""
        return "" if self.error is None else describe(self.error)

    async def until_done(self, step: Callable[[], Awaitable[_T]]) -> _T:
        """Return the result of the first attempt that succeeds."""
        with self:
            while True:
                with self.attempt():
                    return await step()
                await self.pause()

    async def repeat(
        self,
        step: Work,
        interval_s: float,
        *,
        waits_first: bool = False,
        sleep: Callable[[float], Awaitable[None]] = asyncio.sleep,
    ) -> NoReturn:
        """Take a step again and again, `interval_s` apart, until cancelled."""
        with self:
            if waits_first:
                await sleep(interval_s)
            while True:
                with self.attempt():
                    await step()
                await sleep(self.pause_s(interval_s))

    async def keep_running(self, work: Work, *, steady_s: float | None = STEADY_S) -> None:
        """Restart long-running work until it returns.

        It works again once it has run for `steady_s`. Pass None if it calls `clear` itself.
        """

        async def run() -> None:
            if self.error is not None and steady_s is not None:
                self._clear_after(steady_s)
            await _in_own_task(work)

        await self.until_done(run)

    def attempt(self) -> "contextlib.AbstractContextManager[None, bool]":
        """Note how a block ends, and suppress the errors that are retried."""
        return self._attempt()  # type: ignore[return-value]  # tells mypy that it suppresses

    async def attempt_each(
        self, name: str, items: Iterable[_T], step: Callable[[_T], Awaitable[object]]
    ) -> None:
        """Take a step for every item, whichever fail. The first failure is noted, as `name`."""
        failures = []
        for item in items:
            try:
                await step(item)
            except Exception as raised:  # noqa: BLE001 - see `_cause_or_raise`
                failures.append((self._cause_or_raise(raised), item))
        if failures:
            error, item = failures[0]
            self.note_failure(error, **{name: item})
        else:
            self.clear()

    def occasion(self) -> "contextlib.AbstractContextManager[None, bool]":
        """Note how the handling of one input ends, and suppress errors as `attempt` does.

        The input is not tried again. The next one may never come, or not meet the fault. So health
        shows a failure for `STEADY_S`, instead of until the next success.
        """
        return self._occasion()  # type: ignore[return-value]

    def note_occasion(self, error: BaseException) -> None:
        """Like `occasion`, for an error that the caller has caught."""
        self.note_failure(error)
        self._clear_after(STEADY_S)

    def note_failure(self, error: BaseException, **details: object) -> None:
        """Count a failure and show it in health. It is logged unless it equals the last one."""
        is_new = repr(error) != repr(self.error)
        fields = self._fields | details
        self.error = error
        self._failure_count += 1
        if self._clearing is not None:
            self._clearing.cancel()
        self._supervisor = self._supervisor or SUPERVISOR.get()
        if self._supervisor is not None:
            self._supervisor.screen(error)
            if not self._has_own_status:
                subject = "".join(f", {name} {value}" for name, value in fields.items())
                cause = f"{self._event}{subject}: {self.trouble}"
                region = str(fields.get("source") or fields.get("peer") or "")
                self._supervisor.show(self, cause, region, is_optional=self._is_optional)
        if is_new and _is_bug(error):
            log.error(self._event, **fields, error=repr(error), exc_info=error)
        elif is_new:
            log.warning(self._event, **fields, error=self.trouble)

    def clear(self) -> None:
        """Note that the work no longer fails."""
        self.error = None
        self._failure_count = 0
        if self._supervisor is not None:
            self._supervisor.forget(self)

    def pause_s(self, interval_s: float = 0.0) -> float:
        """Return how long to wait for the next attempt of work that is due every `interval_s`.

        Only an error that may pass shortens the interval: Kafka logs each denial, for example.
        """
        if self.error is None:
            return interval_s
        max_s = self._pause_max_s
        if _is_bug(self.error):
            max_s = max(max_s, BUG_PAUSE_MAX_S)
        elif not isinstance(self.error, DwcpError) or self.error.is_retryable:
            interval_s = min(interval_s, max_s)
        return max(interval_s, backoff_s(self._failure_count, max_s))

    async def pause(self, interval_s: float = 0.0) -> None:
        """Wait for `pause_s`."""
        await asyncio.sleep(self.pause_s(interval_s))

    @contextlib.contextmanager
    def _attempt(self) -> Iterator[None]:
        try:
            yield
        except Exception as raised:  # noqa: BLE001 - see `_cause_or_raise`
            self.note_failure(self._cause_or_raise(raised))
        else:
            self.clear()

    @contextlib.contextmanager
    def _occasion(self) -> Iterator[None]:
        try:
            yield
        except Exception as raised:  # noqa: BLE001 - see `_cause_or_raise`
            self.note_occasion(self._cause_or_raise(raised))

    def _clear_after(self, delay_s: float) -> None:
        self._clearing = asyncio.get_running_loop().call_later(delay_s, self.clear)

    def _cause_or_raise(self, raised: Exception) -> BaseException:
        """Return the error to report. A group is retried only if all of its errors are."""
        errors = _leaves(raised)
        if not all(map(self._is_retried, errors)):
            raise raised
        return next(filter(_is_bug, errors), errors[0])

    def _is_retried(self, error: BaseException) -> bool:
        if isinstance(error, WriterFencedError):
            return WriterFencedError in self._retried
        return isinstance(error, self._retried) and not isinstance(error, MemoryError)


async def _in_own_task(work: Work) -> None:
    """Await `work` so that `CancelledError` is raised exactly if the caller was cancelled.

    A task group drops a cancellation that meets an error, and a library may let its own out.
    """
    caller = asyncio.current_task()
    assert caller is not None
    cancel_count = caller.cancelling()
    try:
        await asyncio.ensure_future(work())
    except asyncio.CancelledError as error:
        raise RuntimeError("something that the work awaited was cancelled") from error
    finally:
        if caller.cancelling() > cancel_count:
            raise asyncio.CancelledError


def _leaves(error: BaseException) -> list[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        return [leaf for part in error.exceptions for leaf in _leaves(part)]
    return [error]


def _is_bug(error: BaseException) -> bool:
    return not isinstance(error, DwcpError | OSError)
