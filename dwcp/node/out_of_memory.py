"""Ends the process at once when it runs out of memory.

An orderly stop needs memory, and waits for tasks and threads that may have died already. It would
also write snapshots of entities that a change has reached only in part. Kafka has everything, so
the process exits as if it was killed.

Libraries catch `MemoryError` like any other exception and try again. So it is looked for wherever
an exception ends: in tasks, in threads and in the log. For those that nobody reports, a thread
checks that some memory can still be had.
"""

import asyncio
import contextlib
import errno
import json
import logging
import mmap
import os
import sys
import threading
from collections.abc import AsyncIterator, Iterator
from typing import Any, Final, NoReturn

from schemas.errors import DwcpError, LogError

EXIT_CODE: Final = 3  # as for every error that a command reports
HEADROOM_BYTES: Final = 8 << 20  # the stack of one more thread
CHECK_S: Final = 0.5
_CAUSES_MAX: Final = 100
_REASON: Final = "OutOfMemory"
_TEXT: Final = (
    "the node ran out of memory and exits; Kafka has all acknowledged writes. Raise its memory "
    "limit or add nodes"
)

# By file descriptor. They are encoded now, because nothing may be left to do that with later.
_last_words: Final = {2: f"{_REASON}: {_TEXT}\n".encode()}
_exiting: Final = threading.Lock()


def exit_if_out_of_memory(error: BaseException | None) -> None:
    """Exit if an allocation failed, also as the cause of `error` or in its group."""
    try:
        if not _is_out_of_memory(error):
            return
    except MemoryError:
        _exit()
    _exit()


@contextlib.contextmanager
def guard_process(*, log_json: bool, as_json: bool) -> Iterator[None]:
    """Watch threads, the log and the free memory. Enter it after `configure_logs`."""
    if log_json:
        event = {"event": "node.out_of_memory", "level": "critical", "reason": _REASON}
        _last_words[2] = f"{json.dumps(event | {'text': _TEXT})}\n".encode()
    if as_json:
        report = {"error": {"reason": _REASON, "message": _TEXT}}
        _last_words[1] = f"{json.dumps(report)}\n".encode()
    thread_hook, handler, ended = threading.excepthook, _LogWatcher(), threading.Event()

    def on_thread_error(failure: threading.ExceptHookArgs) -> None:
        exit_if_out_of_memory(failure.exc_value)
        thread_hook(failure)

    def keep_checking() -> None:
        while not ended.wait(CHECK_S):
            _check_headroom()

    threading.excepthook = on_thread_error
    logging.root.handlers.insert(0, handler)  # before a traceback is formatted
    try:
        threading.Thread(target=keep_checking, name="memory", daemon=True).start()
        yield
    except Exception as error:
        exit_if_out_of_memory(error)
        _check_headroom()  # a thread or a shared library that does not fit raises other errors
        raise
    finally:
        ended.set()
        logging.root.removeHandler(handler)
        threading.excepthook = thread_hook


@contextlib.asynccontextmanager
async def guard_tasks() -> AsyncIterator[None]:
    """Watch this block and all later tasks of the loop, also those that nobody waits for."""
    asyncio.get_running_loop().set_task_factory(_watched_task)
    try:
        yield
    except Exception as error:
        exit_if_out_of_memory(error)
        raise


class _LogWatcher(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        exit_if_out_of_memory(record.exc_info[1] if record.exc_info else sys.exception())


def _watched_task(loop: asyncio.AbstractEventLoop, work: Any, **options: Any) -> asyncio.Task[Any]:
    task = asyncio.Task(work, loop=loop, **options)
    task.add_done_callback(_on_task_done)
    return task


def _on_task_done(task: asyncio.Task[Any]) -> None:
    # `exception()` would keep asyncio from logging other errors that nobody retrieves.
    if (error := task._exception) is not None:  # noqa: SLF001
        exit_if_out_of_memory(error)


def _is_out_of_memory(error: BaseException | None) -> bool:
    pending = [error]
    for _ in range(_CAUSES_MAX):
        if not pending:
            break
        match pending.pop():
            case MemoryError() | OSError(errno=errno.ENOMEM):
                return True
            case DwcpError() as ours if not isinstance(ours, LogError):
                pass  # input that asks for too much is refused, and must not end the node
            case BaseExceptionGroup() as group:
                pending += group.exceptions
            case BaseException() as other:
                pending.append(other.__cause__ or other.__context__)
    return False


def _check_headroom() -> None:
    try:  # its pages are never touched, so it counts against limits but takes no memory
        mmap.mmap(-1, HEADROOM_BYTES, flags=mmap.MAP_PRIVATE).close()
    except (OSError, MemoryError) as error:
        exit_if_out_of_memory(error)


def _exit() -> NoReturn:
    try:
        _exiting.acquire()  # other threads fail at the same moment; one of them says so
        for descriptor, words in _last_words.items():
            os.write(descriptor, words)
    finally:
        os._exit(EXIT_CODE)
