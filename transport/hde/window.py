"""One zstd window per flow, flushed per unit. Pure.

Each body refers to all that went before it in its epoch, so bodies are decoded in order and all of
them. Whoever cannot goes back: the sender begins a new epoch with a key unit.
"""

import sys
from typing import Final

import zstandard

from schemas.errors import BadUnitError

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

LEVEL: Final = 3
WINDOW_LOG: Final = 23  # 8 MiB: some 3,000 documents of 2.6 KB; memory for it on both sides
# Four input bytes can stand for a 128 KiB run, so input goes in by small pieces and the output
# is counted after each: a unit that lies about its length is stopped within 16 MiB.
_PIECE_BYTES: Final = 512
# By default zstd sizes its match tables for the dictionary and keeps them for the whole stream, so
# a small baseline cripples the window. ZSTD_c_forceAttachDict = ZSTD_dictForceLoad sizes them for
# the window instead. The `zstandard` package cannot set this parameter.
_LOAD_DICTIONARY: Final = {1_001: 3}
_DICTIONARY_BYTES_MIN: Final = 8  # zstd ignores a shorter one, and this binding refuses it


class WindowWriter:
    """The sending end of one epoch.

    Args:
        level: zstd level, 1 to 19.
        window_log: Window size as a power of two.
        baseline: What both ends hold from the start, if anything.
    """

    def __init__(self, level: int, window_log: int, baseline: bytes = b"") -> None:
        options = _LOAD_DICTIONARY | {
            zstd.CompressionParameter.compression_level: level,
            zstd.CompressionParameter.window_log: window_log,
        }
        is_usable = len(baseline) >= _DICTIONARY_BYTES_MIN
        dictionary = zstd.ZstdDict(baseline, is_raw=True) if is_usable else None
        self._stream = zstd.ZstdCompressor(options=options, zstd_dict=dictionary)

    def write(self, content: bytes) -> bytes:
        """Compress the next bytes; releases the GIL while zstd works."""
        return self._stream.compress(content, zstd.ZstdCompressor.FLUSH_BLOCK)


class WindowReader:
    """The receiving end of one epoch.

    Args:
        window_log: Largest window accepted, as a power of two.
        baseline: What both ends hold from the start, if anything.

    Raises:
        BadUnitError: The baseline says that it is a dictionary, and is none.
    """

    def __init__(self, window_log: int, baseline: bytes = b"") -> None:
        held = zstandard.ZstdCompressionDict(baseline) if baseline else None
        try:
            limits = zstandard.ZstdDecompressor(dict_data=held, max_window_size=1 << window_log)
            self._stream = limits.decompressobj()
        except zstandard.ZstdError as error:
            raise BadUnitError(f"the baseline is no dictionary: {error}") from error

    def read(self, body: bytes, content_bytes: int) -> bytes:
        """Decompress the next bytes, which should give `content_bytes`; little more is ever made.

        Raises:
            BadUnitError: They are no zstd of this window, or give more.
        """
        pieces: list[bytes] = []
        size_bytes = 0
        for start in range(0, len(body), _PIECE_BYTES):
            try:
                piece = self._stream.decompress(body[start : start + _PIECE_BYTES])
            except zstandard.ZstdError as error:
                raise BadUnitError(f"zstd: {error}") from error
            size_bytes += len(piece)
            if size_bytes > content_bytes:
                raise BadUnitError(
                    f"zstd gives {size_bytes:,} bytes that are not the {content_bytes:,}"
                )
            pieces.append(piece)
        return b"".join(pieces)
