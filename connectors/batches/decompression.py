"""Decompresses Kafka's codecs within a limit: a few kilobytes may expand to gigabytes."""

import mmap
import struct
import threading
from collections.abc import Callable
from typing import Any, Final

import cramjam
import deflate
import zstandard

from connectors.batches.compression import GZIP, LZ4_END, LZ4_HEADER, XERIAL_HEADER, ZSTD
from connectors.kernel.layout import Buffer

OPEN_BYTES: Final = 8 << 20  # a reader that holds this much decompressed opens no further batch
_SCRATCH_BYTES: Final = 8 << 20  # a batch with more takes a second try
_XERIAL_MAGIC: Final = XERIAL_HEADER[:8]
_LZ4_BLOCK_AT: Final = len(LZ4_HEADER) + 4
_GZIP_TRAILER: Final = struct.Struct("<II")  # the checksum and the size of the plain bytes


def _pages(size: int) -> memoryview:
    """Only the pages that are written take memory."""
    return memoryview(mmap.mmap(-1, size, access=mmap.ACCESS_COPY))


class _Scratch(threading.local):
    """One buffer a thread: to get fresh memory takes longer than to decompress into it."""

    def __init__(self) -> None:
        self.buffer = _pages(_SCRATCH_BYTES)
        self.zstd = zstandard.ZstdDecompressor()


_SCRATCH: Final = _Scratch()


def _snappy_into(payload: Buffer, buffer: memoryview) -> int:
    """Java writes length-prefixed blocks after a header, librdkafka one bare block."""
    if payload[: len(_XERIAL_MAGIC)] != _XERIAL_MAGIC:
        return cramjam.snappy.decompress_raw_into(payload, buffer)
    at, size = len(XERIAL_HEADER), 0
    while at < len(payload):
        end = at + 4 + int.from_bytes(payload[at : at + 4])
        size += cramjam.snappy.decompress_raw_into(payload[at + 4 : end], buffer[size:])
        at = end
    return size


def _lz4_into(payload: Buffer, buffer: memoryview) -> int:
    """A small batch has one block, which takes less time than to set up a decoder of frames."""
    block = payload[_LZ4_BLOCK_AT : -len(LZ4_END)]
    start = LZ4_HEADER + len(block).to_bytes(4, "little")
    if block and payload[:_LZ4_BLOCK_AT] == start and payload[-len(LZ4_END) :] == LZ4_END:
        return cramjam.lz4.decompress_block_into(block, buffer, len(buffer))
    return cramjam.lz4.decompress_into(payload, buffer)


_DECODERS: Final[dict[int, Callable[[Any, Any], int]]] = {
    GZIP: cramjam.gzip.decompress_into,
    2: _snappy_into,
    3: _lz4_into,
    ZSTD: cramjam.zstd.decompress_into,
}


def decompress(codec_id: int, payload: Buffer, bytes_max: int) -> bytes | None:
    """Return the plain bytes; None if there are more than `bytes_max`, or they are malformed."""
    if codec_id not in _DECODERS or bytes_max <= 0:
        return None
    if codec_id == GZIP and (plain := _single_gzip_member(payload, bytes_max)):
        return plain
    if codec_id == ZSTD and (plain := _single_zstd_frame(payload, bytes_max)):
        return plain
    plain = _decoded(codec_id, payload, _SCRATCH.buffer[:bytes_max])
    if plain is None and bytes_max > _SCRATCH_BYTES:
        return _decoded(codec_id, payload, _pages(bytes_max))
    return plain


def _single_gzip_member(payload: Buffer, bytes_max: int) -> bytes | None:
    """Inflate what producers usually write by libdeflate, which is faster; else return None.

    It stops after the first member of a stream, so that one has to match the stream's last trailer.
    """
    if len(payload) < _GZIP_TRAILER.size:
        return None
    checksum, size = _GZIP_TRAILER.unpack(payload[-_GZIP_TRAILER.size :])
    if not 0 < size <= min(bytes_max, _SCRATCH_BYTES):
        return None
    try:
        plain = deflate.gzip_decompress(payload, size)
    except (deflate.DeflateError, ValueError):
        return None
    return bytes(plain) if (deflate.crc32(plain), len(plain)) == (checksum, size) else None


def _single_zstd_frame(payload: Buffer, bytes_max: int) -> bytes | None:
    """Decompress a frame that states its size, as ours do; else return None.

    cramjam sets up a decoder for each call, which takes four times as long as a small batch.
    """
    try:
        if not 0 < zstandard.frame_content_size(payload) <= min(bytes_max, _SCRATCH_BYTES):
            return None
        return _SCRATCH.zstd.decompress(payload, allow_extra_data=False)
    except zstandard.ZstdError:
        return None


def _decoded(codec_id: int, payload: Buffer, buffer: memoryview) -> bytes | None:
    try:
        return buffer[: _DECODERS[codec_id](payload, buffer)].tobytes()
    except cramjam.DecompressionError as error:
        if "not enough memory" in str(error):  # zstd's words; the batch may be good
            raise MemoryError(str(error)) from error
        return None
