"""Receives Kafka's responses straight into their final buffers.

asyncio's streams copy each byte three times, which for fetched records costs more than all else.
Small responses are copied once instead, so that one system call and no task receive them.
"""

import asyncio
import io
from collections.abc import Callable
from typing import Final

_SIZE_BYTES: Final = 4
SMALL_BYTES: Final = 16 << 10


class FrameReceiver(asyncio.BufferedProtocol):
    """Takes over the reading of an idle stream, whose protocol still hears of everything else.

    Args:
        stream: The transport's protocol until now.
        on_frame: Gets each frame without its size. It must not raise.
        on_bytes: Gets the size of each piece that arrives.
    """

    def __init__(
        self,
        stream: asyncio.Protocol,
        on_frame: Callable[[bytes], None],
        on_bytes: Callable[[int], None],
    ) -> None:
        self._on_bytes = on_bytes
        self._stream = stream
        self._on_frame = on_frame
        self._loop = asyncio.get_running_loop()
        self._small = memoryview(bytearray(SMALL_BYTES))
        self._frame: io.BytesIO | None = None  # the only writable buffer that turns into `bytes`
        self._unfilled = self._small
        self._undelivered_count = 0

    def get_buffer(self, _sizehint: int) -> memoryview:
        """Return the rest of the buffer for small frames, or of a frame that has begun."""
        return self._unfilled

    def buffer_updated(self, nbytes: int) -> None:
        """Take note of received bytes; an error closes the transport."""
        self._on_bytes(nbytes)
        self._unfilled = self._unfilled[nbytes:]
        if self._frame is None:
            self._take_frames(self._small[: SMALL_BYTES - len(self._unfilled)])
        elif not self._unfilled:
            # Not at once: while the transport holds a view of it, `getvalue` would copy.
            self._deliver_soon(self._frame)
            self._frame, self._unfilled = None, self._small

    def eof_received(self) -> bool | None:
        """Tell the stream."""
        return self._stream.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        """Tell the stream."""
        self._stream.connection_lost(exc)

    def _take_frames(self, data: memoryview) -> None:
        while len(data) >= _SIZE_BYTES:
            if (size := int.from_bytes(data[:_SIZE_BYTES], signed=True)) <= 0:
                raise ConnectionError(f"the broker announces a response of {size} bytes")
            content, data = data[_SIZE_BYTES : _SIZE_BYTES + size], data[_SIZE_BYTES + size :]
            if len(content) < size:
                self._frame = io.BytesIO(bytes(size))
                buffer = self._frame.getbuffer()
                buffer[: len(content)] = content
                self._unfilled = buffer[len(content) :]
                return
            if self._undelivered_count:  # responses keep their order
                self._deliver_soon(io.BytesIO(content))
            else:
                self._on_frame(content.tobytes())
        self._small[: len(data)] = data.tobytes()  # the beginning of a size
        self._unfilled = self._small[len(data) :]

    def _deliver_soon(self, frame: io.BytesIO) -> None:
        self._undelivered_count += 1
        self._loop.call_soon(self._deliver, frame)

    def _deliver(self, frame: io.BytesIO) -> None:
        self._undelivered_count -= 1
        self._on_frame(frame.getvalue())
