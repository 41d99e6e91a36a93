"""Logs of a node: one line an event, through structlog. Errors appear without users' values."""

import contextlib
import copy
import logging
import sys
import threading
import time
from collections.abc import Iterator
from types import TracebackType

import structlog
from structlog.typing import EventDict

from schemas.safe_text import safe_text, safe_traceback, without_values

_python_log = logging.getLogger("python")

# Expected while brokers start and stop, and repeated many times a second.
_QUIET = ("aiokafka", "faust", "mode", "aiohttp")
_TIME_FORMAT = "%Y-%m-%dT%H:%M:%SZ"
_FIXED_FIELDS = ("event", "level", "timestamp")  # an error's message can match them only by chance
_ASYNCIO_CALLS = ("Exception in callback", "Executing")  # these go on with the call's arguments
REPEAT_S = 10.0
REMEMBERED_MAX = 1_000


class RepeatFilter(logging.Filter):
    """Passes a library's message once in `REPEAT_S`: aiokafka logs each attempt to reconnect."""

    def __init__(self) -> None:
        super().__init__()
        self._passed_s: dict[str, float] = {}

    def filter(self, record: logging.LogRecord) -> bool:
        """Tell whether to log it."""
        text = record.getMessage()
        if not record.exc_info and record.created < self._passed_s.get(text, 0.0) + REPEAT_S:
            return False
        if len(self._passed_s) >= REMEMBERED_MAX:
            self._passed_s.clear()
        self._passed_s[text] = record.created
        return True


class SafeFormatter(logging.Formatter):
    """Formats a library's message as `hide_values` does our own."""

    def format(self, record: logging.LogRecord) -> str:
        """Return the line, and its traceback."""
        error = record.exc_info[1] if record.exc_info else None
        safe = copy.copy(record)
        if isinstance(record.args, tuple):
            safe.args = tuple(_safe_argument(argument) for argument in record.args)
        message = safe.getMessage()
        if record.name == "asyncio":
            message = message.partition("\n")[0]  # further lines show a task's result
            if message.startswith(_ASYNCIO_CALLS):
                message = message.partition("(")[0]
        safe.msg, safe.args = without_values(message, error), None
        safe.exc_info = None
        safe.exc_text = safe_traceback(error) if error else None
        return super().format(safe)


def hide_values(_logger: object, _level: str, event: EventDict) -> EventDict:
    """Give each error in an event its safe text, and turn `exc_info` into such a traceback."""
    error = event.pop("exc_info", None)
    if error and not isinstance(error, BaseException):
        error = error[1] if isinstance(error, tuple) else sys.exception()
    for name, value in event.items():
        if isinstance(value, str) and name not in _FIXED_FIELDS:
            event[name] = without_values(value, error or None)
        elif isinstance(value, BaseException):
            event[name] = safe_text(value)
    if error:
        event["exception"] = safe_traceback(error)
    return event


def configure_logs(*, as_json: bool, level: str = "info") -> None:
    """Send our own events and the libraries' warnings to stderr.

    Args:
        as_json: One JSON object a line, for machines.
        level: Lowest level of our own events.
    """
    renderer = (
        structlog.processors.JSONRenderer()
        if as_json
        else structlog.dev.ConsoleRenderer(colors=sys.stderr.isatty())
    )
    structlog.configure(
        processors=[
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso"),
            hide_values,
            *([] if as_json else [_quote_control_characters]),
            renderer,
        ],
        wrapper_class=structlog.make_filtering_bound_logger(getattr(logging, level.upper())),
        logger_factory=structlog.PrintLoggerFactory(sys.stderr),
        cache_logger_on_first_use=True,
    )
    handler = logging.StreamHandler(sys.stderr)
    handler.addFilter(RepeatFilter())
    formatter = SafeFormatter("%(asctime)s %(levelname)s %(name)s %(message)s", _TIME_FORMAT)
    formatter.converter = time.gmtime
    handler.setFormatter(formatter)
    logging.basicConfig(level=logging.WARNING, handlers=[handler])
    for name in _QUIET:
        logging.getLogger(name).setLevel(logging.ERROR)
    sys.excepthook = _print_crash


@contextlib.contextmanager
def hiding_background_errors() -> Iterator[None]:
    """Log the errors of threads and finalizers, which Python would print with their values."""

    def on_thread_error(failure: threading.ExceptHookArgs) -> None:
        if failure.exc_type is not SystemExit:
            name = failure.thread.name if failure.thread else ""
            _python_log.error("thread %s failed", name, exc_info=failure.exc_value)

    def on_ignored_error(failure: "sys.UnraisableHookArgs") -> None:
        _python_log.error("an error was ignored", exc_info=failure.exc_value)

    earlier = threading.excepthook, sys.unraisablehook
    threading.excepthook, sys.unraisablehook = on_thread_error, on_ignored_error
    try:
        yield
    finally:
        threading.excepthook, sys.unraisablehook = earlier


def name_in_logs(**fields: object) -> None:
    """Add fields to each of our events; call it after `configure_logs`, before the first one."""
    processors = structlog.get_config()["processors"]
    structlog.configure(
        processors=[lambda _logger, _level, event: {**fields, **event}, *processors]
    )


def _safe_argument(argument: object) -> object:
    return safe_text(argument) if isinstance(argument, BaseException) else argument


def _print_crash(_kind: object, error: BaseException, _frames: TracebackType | None) -> None:
    sys.stderr.write(f"{safe_traceback(error)}\n")


def _quote_control_characters(_logger: object, _level: str, event: EventDict) -> EventDict:
    """Keep escape sequences in names from the terminal; structlog quotes only some strings."""
    for name, value in event.items():
        if isinstance(value, str) and name != "exception" and not value.isprintable():
            event[name] = repr(value)[1:-1]
    return event
