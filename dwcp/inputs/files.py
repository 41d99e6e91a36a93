"""Opens users' files: plain or gzip, from a path or standard input, up to a size limit."""

import contextlib
import gzip
import io
import sys
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from schemas.errors import ConfigError
from schemas.text.decoding import TextError, decode, peek
from schemas.text.strict_json import parse_json

SETTINGS_BYTES_MAX: Final = 2 << 20
DATA_BYTES_MAX: Final = 256 << 20

_CHUNK_BYTES: Final = 1 << 20


@contextlib.contextmanager
def open_unpacked(path: str | Path) -> Iterator[io.BufferedIOBase]:
    """Open a file, or standard input for `-`, and unpack it if it is gzip.

    Raises:
        OSError: It cannot be read.
        TextError: Its gzip stream is damaged.
    """
    with contextlib.ExitStack() as stack:
        raw: Any = (
            sys.stdin.buffer if str(path) == "-" else stack.enter_context(Path(path).open("rb"))
        )
        head, stream = peek(raw)
        try:
            yield gzip.GzipFile(fileobj=stream) if head.startswith(b"\x1f\x8b") else stream
        except (gzip.BadGzipFile, EOFError, zlib.error) as error:
            cause = f"the gzip stream is truncated ({error}); copy the file again, plain or gzip"
            raise TextError(None, cause) from error


@contextlib.contextmanager
def reading(option: str, path: str | Path) -> Iterator[None]:
    """Report trouble with a file as a `ConfigError` of the option or setting that names it."""
    try:
        yield
    except TextError as error:
        raise ConfigError(option, str(path), str(error)) from error
    except OSError as error:
        remedy = f"give a readable file ({error.strerror or error})"
        raise ConfigError(option, str(path), remedy) from error


def read_bytes(option: str, path: str | Path, bytes_max: int = SETTINGS_BYTES_MAX) -> bytes:
    """Return a whole file, unpacked; raises `ConfigError`."""
    content = io.BytesIO()
    with reading(option, path), open_unpacked(path) as stream:
        while content.write(stream.read(_CHUNK_BYTES)):
            if content.tell() > bytes_max:
                raise TextError(None, f"the size limit is {bytes_max >> 20} MiB, unpacked")
    return content.getvalue()


def read_text(option: str, path: str | Path, bytes_max: int = SETTINGS_BYTES_MAX) -> str:
    """Return a whole file as text; raises `ConfigError`."""
    with reading(option, path):
        return decode(read_bytes(option, path, bytes_max))


def read_json(option: str, path: str | Path, bytes_max: int = SETTINGS_BYTES_MAX) -> Any:
    """Return a JSON file's value; raises `ConfigError`."""
    with reading(option, path):
        return parse_json(read_text(option, path, bytes_max))
