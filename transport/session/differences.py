"""A control message as the bytes in which it differs from the last one of its type.

Heartbeats and acknowledgements repeat their names and the high bytes of their numbers. A difference
is the size of a bitmap as a varint, the bitmap, and the new value of each byte whose bit is set.
The first byte has the highest bit, and the bitmap ends with the last change. Only messages of equal
length have a difference. The receiver restores the whole message, so no reader sees one.
"""

import numpy as np

from schemas.errors import MalformedMessageError
from transport.frame import FLAG_DIFFERENCE, Frame, FrameType
from transport.varint import read_varint, write_varint


class Differences:
    """One direction of a control connection; each end holds the last frame of each type."""

    def __init__(self) -> None:
        self._last_payloads: dict[FrameType, bytes] = {}

    def shorten(self, frame: Frame) -> Frame:
        """Return the next message as a difference if that is shorter, else as it is."""
        last = self._last_payloads.get(frame.type, b"")
        self._last_payloads[frame.type] = frame.payload
        if len(last) != len(frame.payload):
            return frame
        new = np.frombuffer(frame.payload, np.uint8)
        is_changed = new != np.frombuffer(last, np.uint8)
        bitmap = np.packbits(is_changed).tobytes().rstrip(b"\0")
        difference = write_varint(len(bitmap)) + bitmap + new[is_changed].tobytes()
        if len(difference) >= len(last):
            return frame
        return frame._replace(payload=difference, flags=frame.flags | FLAG_DIFFERENCE)

    def restore(self, frame: Frame) -> Frame:
        """Undo `shorten`.

        Raises:
            MalformedMessageError: The difference does not fit the last message.
        """
        if frame.flags & FLAG_DIFFERENCE:
            last = self._last_payloads.get(frame.type, b"")
            try:
                payload = _patched(last, frame.payload)
            except (IndexError, OverflowError) as error:
                raise MalformedMessageError(
                    f"{frame.type.name}: a difference of {len(frame.payload):,} bytes does not fit "
                    f"the last message, of {len(last):,}"
                ) from error
            frame = frame._replace(payload=payload, flags=frame.flags & ~FLAG_DIFFERENCE)
        self._last_payloads[frame.type] = frame.payload
        return frame


def _patched(last: bytes, difference: bytes) -> bytes:
    bitmap_bytes, bitmap_at = read_varint(difference, 0)
    values_at = bitmap_at + bitmap_bytes
    if values_at > len(difference) or bitmap_bytes > (len(last) + 7) // 8:
        raise IndexError("the bitmap is too long")
    octets = np.frombuffer(difference, np.uint8)
    (places,) = np.unpackbits(octets[bitmap_at:values_at]).nonzero()
    if len(places) != len(difference) - values_at:
        raise IndexError("not one value for each bit")
    patched = np.frombuffer(last, np.uint8).copy()
    patched[places] = octets[values_at:]
    return patched.tobytes()
