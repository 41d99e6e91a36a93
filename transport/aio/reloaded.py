"""The one way to load a credential: it is made of files, and made anew when they change."""

import contextlib
import os
import time
from collections.abc import Callable, Iterator, Sequence
from contextvars import ContextVar
from pathlib import Path
from typing import Any, Final, Generic, TypeVar

import structlog

from schemas.errors import ConfigError

log = structlog.get_logger(__name__)

T = TypeVar("T")

RETRY_S: Final = 1.0  # for unchanged files that could not be used; every request may look

_COLLECTED: Final = ContextVar["dict[str, Reloaded[Any]] | None"]("reloaded", default=None)


class Reloaded(Generic[T]):
    """Holds what `load` made of the files, as they were at the last look.

    A change that cannot be used (half written, key of another certificate) is said, and what was in
    use stays, so that a renewal in two steps does no harm.

    Args:
        name: The setting, for the log and for health.
        paths: The files, or a function that lists them at each look.
        load: Makes it; raises `ConfigError` when the files cannot be used.
        check: Raises `ConfigError` for a flaw. A flawed value replaces no other, but is the first.
        variables: Environment variables that it is made of, which `dwcp mirror run` may replace.
        is_logged: False in commands, whose output has no room for a log.

    Attributes:
        reloads: How often it was made anew.
        error: Why the newest files are not in use, or their flaw; empty when all is well.
        is_flawed: Whether the value in use has failed `check`.
    """

    def __init__(
        self,
        name: str,
        paths: Sequence[Path] | Callable[[], Sequence[Path]],
        load: Callable[[], T],
        *,
        check: Callable[[T], None] = lambda _: None,
        variables: Sequence[str] = (),
        is_logged: bool = True,
    ) -> None:
        self.name = name
        self._paths = paths if callable(paths) else lambda: paths
        self._load = load
        self._check = check
        self._variables = variables
        self._is_logged = is_logged
        self.reloads = 0
        self.error = ""
        self._retry_at_s = 0.0
        self._seen = self._stamps()
        self._loaded = load()
        try:
            check(self._loaded)
        except ConfigError as error:
            self._note_error(error)
        self.is_flawed = bool(self.error)
        if (collected := _COLLECTED.get()) is not None:
            collected[name] = self

    def get(self) -> T:
        """Look at the files, and return what is to be used."""
        stamps = self._stamps()
        if stamps != self._seen or (self.error and time.monotonic() >= self._retry_at_s):
            self._reload()
            self._seen = stamps
        return self._loaded

    def _reload(self) -> None:
        try:
            loaded = self._load()
            self._check(loaded)
        except ConfigError as error:
            self._note_error(error)
            return
        self._loaded, self.error, self.is_flawed = loaded, "", False
        self.reloads += 1
        if self._is_logged:
            log.info("files.reloaded", name=self.name)

    def _note_error(self, error: ConfigError) -> None:
        if self._is_logged and str(error) != self.error:
            log.warning("files.not_reloaded", name=self.name, error=str(error))
        self.error = str(error)
        self._retry_at_s = time.monotonic() + RETRY_S

    def _stamps(self) -> list[object]:
        return [*map(_stamp, self._paths()), *map(os.environ.get, self._variables)]


@contextlib.contextmanager
def collecting(by_name: dict[str, Reloaded[Any]]) -> Iterator[None]:
    """Collect each `Reloaded` of this block and of its tasks, so that health misses none."""
    token = _COLLECTED.set(by_name)
    try:
        yield
    finally:
        _COLLECTED.reset(token)


def _stamp(path: Path) -> tuple[int, ...]:
    """Follow links, which Kubernetes swaps. `cp -p` of an equally long file changes only ctime."""
    try:
        found = path.stat()
    except (OSError, ValueError):
        return ()
    return (found.st_mtime_ns, found.st_ctime_ns, found.st_size, found.st_ino)
