"""Compresses in Kafka's codecs, in the formats and at the levels of Java's producer."""

import threading
import zlib
from collections.abc import Callable
from typing import Final

import cramjam
import deflate
import zstandard

GZIP: Final = 1
ZSTD: Final = 4
XERIAL_HEADER: Final = b"\x82SNAPPY\0\0\0\0\1\0\0\0\1"
LZ4_HEADER: Final = b"\x04\x22\x4d\x18\x60\x40\x82"  # independent blocks of 64 KiB, no checksums
LZ4_END: Final = bytes(4)
LZ4_BLOCK_BYTES: Final = 64 << 10
_LZ4_STORED: Final = 1 << 31  # in a block's size: it is not compressed
_SNAPPY_BLOCK_BYTES: Final = 32 << 10
_GZIP_LEVEL: Final = 6
_GZIP_FORMAT: Final = 31


class _Tools(threading.local):
    """One set a thread: to make them for each batch takes longer than to compress small ones.

    zstd's level 1 makes whole batches of JSON documents no larger than level 3, Kafka's own choice.
    """

    def __init__(self) -> None:
        self.zstd = zstandard.ZstdCompressor(level=1)
        self.block = memoryview(bytearray(2 * LZ4_BLOCK_BYTES))


_TOOLS: Final = _Tools()


def _gzip(plain: memoryview) -> bytearray:
    """By libdeflate, which takes half of zlib's time for about the same size."""
    return deflate.gzip_compress(plain, _GZIP_LEVEL)


def _snappy(plain: memoryview) -> bytearray:
    packed, block = bytearray(XERIAL_HEADER), _TOOLS.block
    for at in range(0, len(plain), _SNAPPY_BLOCK_BYTES):
        size = cramjam.snappy.compress_raw_into(plain[at : at + _SNAPPY_BLOCK_BYTES], block)
        packed += size.to_bytes(4)
        packed += block[:size]
    return packed


def _lz4(plain: memoryview) -> bytearray:
    """Block by block, as cramjam's frame encoder copies all data twice more."""
    packed, block = bytearray(LZ4_HEADER), _TOOLS.block
    for at in range(0, len(plain), LZ4_BLOCK_BYTES):
        part = plain[at : at + LZ4_BLOCK_BYTES]
        size = cramjam.lz4.compress_block_into(part, block, store_size=False)
        has_shrunk = size < len(part)
        packed += (size if has_shrunk else len(part) | _LZ4_STORED).to_bytes(4, "little")
        packed += block[:size] if has_shrunk else part
    packed += LZ4_END
    return packed


def _zstd(plain: memoryview) -> bytes:
    return _TOOLS.zstd.compress(plain)


ENCODERS: Final[dict[int, Callable[[memoryview], bytes | bytearray]]] = {
    GZIP: _gzip,
    2: _snappy,
    3: _lz4,
    ZSTD: _zstd,
}


def compress(codec_id: int, plain: memoryview, record_count: int) -> bytes | bytearray:
    """Compress the records of a batch that is copied.

    A single record cannot be split, so it must not outgrow the limit that its topic has accepted.
    Java's producer and librdkafka write gzip with zlib, which gives the same size again.
    """
    if codec_id == GZIP and record_count == 1:
        return zlib.compress(plain, _GZIP_LEVEL, _GZIP_FORMAT)
    return ENCODERS[codec_id](plain)
