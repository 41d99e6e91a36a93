"""Turns a file's bytes into text: UTF-8, UTF-16 or UTF-32, with any line ends."""

import codecs
import io
import json
import re
from collections.abc import Iterator
from typing import Any, Final

LINE_CHARS_MAX: Final = 32 << 20

_HEAD_BYTES: Final = 4_096
_NOT_TEXT: Final = re.compile(r"[\x00\ud800-\udfff]")
_BOM: Final = "\ufeff"  # also begins a line, where files were concatenated
_DOS_END: Final = "\x1a"


class TextError(ValueError):
    """Text that cannot be read. Callers add the file's name and raise their own error type."""

    def __init__(self, line: int | None, cause: str) -> None:
        super().__init__(cause if line is None else f"line {line}: {cause}")
        self.line = line
        self.cause = cause


class _Rewound(io.RawIOBase):
    """A stream with its first bytes put back; a pipe cannot seek."""

    def __init__(self, head: bytes, rest: io.BufferedIOBase) -> None:
        self._head = io.BytesIO(head)
        self._rest = rest

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        data = self._head.read(len(buffer)) or self._rest.read1(len(buffer))
        buffer[: len(data)] = data
        return len(data)


def peek(stream: io.BufferedIOBase) -> tuple[bytes, io.BufferedReader]:
    """Return a stream's first four bytes, and a stream that still begins with them."""
    head = stream.read(4)
    return head, io.BufferedReader(_Rewound(head, stream))


def decode(data: bytes) -> str:
    """Return a whole file as text with Unix line ends; raises `TextError`."""
    reader = _text_reader(io.BytesIO(data))
    return _checked(reader.read(), 1, reader.encoding).replace(f"\n{_BOM}", "\n")


def decode_head(data: bytes) -> str:
    """Return a file's beginning without what is no text, to tell its format by."""
    return data[:_HEAD_BYTES].decode(json.detect_encoding(data), errors="ignore")


def decode_lines(stream: io.BufferedIOBase, chars_max: int = LINE_CHARS_MAX) -> Iterator[str]:
    """Yield a stream's lines as they arrive, with Unix line ends; raises `TextError`."""
    reader = _text_reader(stream)
    for number, line in enumerate(iter(lambda: reader.readline(chars_max + 1), ""), 1):
        if len(line) > chars_max:
            raise TextError(number, f"the limit is {chars_max:,} characters in a line")
        yield _checked(line, number, reader.encoding)


def _text_reader(stream: io.BufferedIOBase) -> io.TextIOWrapper:
    head, whole = peek(stream)
    return io.TextIOWrapper(whole, json.detect_encoding(head), errors="dwcp.mark")


def _mark(error: Any) -> tuple[str, int]:
    """End the text with a mark at a bad byte: the decoder reads ahead and cannot name the line."""
    return "\udc00\n", len(error.object)


codecs.register_error("dwcp.mark", _mark)


def _checked(text: str, first_line: int, encoding: str) -> str:
    if ("\0" in text or not text.isascii()) and (bad := _NOT_TEXT.search(text)):
        line = first_line + text.count("\n", 0, bad.start())
        if bad[0] == "\0":
            raise TextError(line, "a NUL character; give text, not a workbook or an archive")
        name = encoding.removesuffix("-sig").upper()
        raise TextError(line, f"not {name} text; save the file as UTF-8")
    return text.lstrip(_BOM).removesuffix(_DOS_END)
