"""Regions that last as long as their caller: `dwcp up --temporary`.

They run in the background process of `dwcp.local`, whose standard input is a pipe from us. When we
end, in whatever way, the kernel closes the pipe. That process then stops them and deletes their
folder. We in turn end when the pipe on our own standard input closes.
"""

import contextlib
import os
import shutil
import signal
import stat
import subprocess
import tempfile
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

from dwcp.local import STOP_S, Wanted, last_words, spawn_local, wait_until_ready
from schemas.errors import NodeError

_STDIN: Final = 0
_READ_BYTES: Final = 4096
_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class _Dismissed(BaseException):
    """The caller wants the regions no longer."""


def run_temporary(
    wanted: Wanted, fetch: Callable[[Path], None], announce: Callable[[dict[str, Any]], None]
) -> None:
    """Run regions until a signal comes or standard input closes, and delete their data.

    Args:
        wanted: The regions.
        fetch: Downloads what regions in a folder need.
        announce: Told what `find_local` returns, once they are ready.

    Raises:
        NodeError: They did not start, or ended by themselves.
    """
    is_announced = False
    # Only a name until the downloads are done, so that a kill meanwhile leaves no folder.
    with tempfile.TemporaryDirectory(prefix="dwcp-") as name:
        folder = Path(name).resolve()
    with contextlib.suppress(_Dismissed), _dismissable():
        fetch(folder)
        with _background(folder, wanted) as process:
            found = wait_until_ready(process, folder)
            is_announced = True
            announce(found)
            code = process.wait()
            raise NodeError(f"the regions ended with exit code {code}; {last_words(folder)}")
    if not is_announced:
        raise NodeError(
            "stopped before the regions were ready, by a signal or because standard input closed: "
            "keep it open for as long as you need them"
        )


@contextlib.contextmanager
def _background(folder: Path, wanted: Wanted) -> Iterator[subprocess.Popen[bytes]]:
    folder.mkdir(mode=0o700)
    with contextlib.ExitStack() as stack:
        stack.callback(shutil.rmtree, folder, ignore_errors=True)  # if that process could not
        process = spawn_local(folder, wanted, is_temporary=True)
        stack.callback(_end, process)
        yield process


def _end(process: subprocess.Popen[bytes]) -> None:
    _ignore_signals()
    try:
        process.communicate(timeout=STOP_S)  # closes its standard input
    except subprocess.TimeoutExpired:
        process.kill()  # and with it all that it has started
        process.wait()


@contextlib.contextmanager
def _dismissable() -> Iterator[None]:
    """Raise `_Dismissed` in the block, at most once."""

    def dismiss(*_: object) -> None:
        _ignore_signals()
        raise _Dismissed

    for number in _SIGNALS:
        signal.signal(number, dismiss)
    # Not a terminal, which a background job may not read, nor /dev/null, which ends at once.
    mode = os.fstat(_STDIN).st_mode
    if stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode):
        threading.Thread(target=_watch_stdin, args=[threading.get_ident()], daemon=True).start()
    try:
        yield
    finally:
        _ignore_signals()


def _ignore_signals() -> None:
    for number in _SIGNALS:
        signal.signal(number, lambda *_: None)


def _watch_stdin(main_thread: int) -> None:
    with contextlib.suppress(OSError):
        while os.read(_STDIN, _READ_BYTES):
            pass
    signal.pthread_kill(main_thread, signal.SIGTERM)
