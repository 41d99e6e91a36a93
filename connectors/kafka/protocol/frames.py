"""Receives Kafka's responses straight into their final buffers.

asyncio's streams copy each byte three times, which for fetched records costs more than all else.
"""

import asyncio
import io
from collections.abc import Callable
from typing import Final

_SIZE_BYTES: Final = 4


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
        self._size = memoryview(bytearray(_SIZE_BYTES))
        self._frame: io.BytesIO | None = None  # the only writable buffer that turns into `bytes`
        self._unfilled = self._size

    def get_buffer(self, _sizehint: int) -> memoryview:
        """Return the rest of the size, or of the frame."""
        return self._unfilled

    def buffer_updated(self, nbytes: int) -> None:
        """Take note of received bytes; an error closes the transport."""
        self._on_bytes(nbytes)
        self._unfilled = self._unfilled[nbytes:]
        if self._unfilled:
            return
        if self._frame is None:
            if (size := int.from_bytes(self._size, signed=True)) <= 0:
                raise ConnectionError(f"the broker announces a response of {size} bytes")
            self._frame = io.BytesIO(bytes(size))
            self._unfilled = self._frame.getbuffer()
        else:
            # Not at once: while the transport holds a view of it, `getvalue` would copy.
            self._loop.call_soon(self._deliver, self._frame)
            self._frame, self._unfilled = None, self._size

    def eof_received(self) -> bool | None:
        """Tell the stream."""
        return self._stream.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        """Tell the stream."""
        self._stream.connection_lost(exc)

    def _deliver(self, frame: io.BytesIO) -> None:
        self._on_frame(frame.getvalue())
