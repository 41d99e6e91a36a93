"""Answers of JSON lines: their sizes and pace, and how to tell a whole one from one cut off.

A proxy that speaks HTTP/1.0 to a node ends the body normally when the node dies. So a reader asks
for an end marker with a header. The node repeats that header, which readers of 0.8.0 look for.
"""

import io
from collections.abc import AsyncGenerator, Iterable, Iterator
from typing import Final

import aiohttp

CONTENT_TYPE: Final = "application/x-ndjson"
END_HEADER: Final = "Dwcp-End-Marker"
WITH_END_MARKER: Final = {END_HEADER: "true"}
END_MARKER: Final = b'{"end": true}\n'
CHUNK_BYTES: Final = 256 << 10  # of a list
WRITE_BYTES: Final = 64 << 10  # of a watch: thousands of connections may each buffer so much
LINE_BYTES_MAX: Final = 1 << 30  # one entity is one line
KEEP_ALIVE_S: Final = 15.0
PROGRESS_S: Final = 2.0  # between the lines of a watch that has asked for frequent progress


def in_chunks(pieces: Iterable[bytes]) -> Iterator[bytes]:
    """Join small pieces and split large ones, so that a stalled connection holds little."""
    chunk = bytearray()
    for piece in pieces:
        for start in range(0, len(piece), WRITE_BYTES):
            chunk += piece[start : start + WRITE_BYTES]
            if len(chunk) >= WRITE_BYTES:
                full, chunk = bytes(chunk), bytearray()
                yield full
    if chunk:
        yield bytes(chunk)


async def read_lines(response: aiohttp.ClientResponse) -> AsyncGenerator[bytes, None]:
    """Yield the lines before the end marker. An error's line is the last, too.

    Raises:
        aiohttp.ClientError: The answer is not a node's, or was cut off.
    """
    if response.content_type != CONTENT_TYPE:
        raise aiohttp.ClientPayloadError(f"the answer is {response.content_type}, not JSON lines")
    is_whole = False
    begun = bytearray()  # aiohttp's own lines end with its buffer, and an entity may be larger
    async for chunk in response.content.iter_chunked(CHUNK_BYTES):
        for piece in io.BytesIO(chunk):
            begun += piece
            if not piece.endswith(b"\n"):
                break
            line, begun = bytes(begun), bytearray()
            is_whole |= line.startswith((END_MARKER, b'{"error":'))
            if line != END_MARKER:
                yield line
        if len(begun) > LINE_BYTES_MAX:
            raise aiohttp.ClientPayloadError(f"a line has over {LINE_BYTES_MAX:,} bytes")
    if begun:
        raise aiohttp.ClientPayloadError("the answer was cut off within a line")
    if not is_whole:
        raise aiohttp.ClientPayloadError("the answer was cut off")
