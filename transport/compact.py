"""Compact frames: a header of 2 or 3 bytes for small payloads, in sessions that agreed on it.

======  ========================================================================================
bytes   meaning
======  ========================================================================================
1       of a message: bits ``1ffttttt``, flags (none, deflated, difference) and `FrameType`;
        of a unit: ``111sffff``, whether a sequence follows, and the flow
1 or 2  payload length as a varint, below 16,384
0..10   sequence as a varint, unless it is 1 more than in the flow's last compact frame here
2       without TLS: header check, the low 16 bits of the header's hash
8       without TLS: xxh3-64 of the payload, XOR the header's hash
======  ========================================================================================

The header's hash is xxh3-64 of the bytes before the check, seeded with the number of compact frames
that the connection carried before. A frame builds on earlier ones, so one that is lost or repeated
must fail the checks too. Under TLS, its records vouch for the bytes and their order.

A compact frame always has `FLAG_LAST`. Its first byte tells it from a frame with the full header of
`transport.frame`, so the two forms mix freely, and bulk data keeps the full one.
"""

import struct
from typing import Final

import xxhash

from schemas.errors import BadFrameError, FrameTooLargeError
from transport.frame import (
    FLAG_DEFLATED,
    FLAG_DIFFERENCE,
    FLAG_LAST,
    FRAME_TYPES,
    Frame,
    FrameType,
    Header,
    check_payload,
)
from transport.varint import read_varint, write_varint

COMPACT_BYTES_MAX: Final = 16_383  # of a payload

_CHECKS: Final = struct.Struct("!HQ")
_FORM: Final = 0xE0
_UNIT: Final = 0xE0
_HAS_SEQUENCE: Final = 0x10
_FLOW_MAX: Final = 0x0F
_MESSAGE_FLAGS: Final = {
    0x80: FLAG_LAST,
    0xA0: FLAG_LAST | FLAG_DEFLATED,
    0xC0: FLAG_LAST | FLAG_DIFFERENCE,
}
_MESSAGE_FORMS: Final = {flags: form for form, flags in _MESSAGE_FLAGS.items()}


def fits_compact(flags: int, flow: int, payload_bytes: int) -> bool:
    """Tell whether a frame has a compact form."""
    return payload_bytes <= COMPACT_BYTES_MAX and flags in _MESSAGE_FORMS and flow <= _FLOW_MAX


class CompactFrames:
    """The compact frames of one direction of one connection; each end has one of these.

    Args:
        is_hashed: False under TLS.
    """

    def __init__(self, *, is_hashed: bool = True) -> None:
        self._is_hashed = is_hashed
        self._count = 0
        self._next_sequences = [0] * (_FLOW_MAX + 1)

    def header(self, frame: Frame) -> bytes:
        """Return the header of the next frame to be sent, which `fits_compact`."""
        payload, sequence = frame.payload, b""
        if frame.type is FrameType.UNIT:
            if frame.sequence != self._next_sequences[frame.flow]:
                sequence = write_varint(frame.sequence)
            first = _UNIT | (_HAS_SEQUENCE if sequence else 0) | frame.flow
        else:
            first = _MESSAGE_FORMS[frame.flags] | frame.type
        head = b"%c%b%b" % (first, write_varint(len(payload)), sequence)
        if self._is_hashed:
            head_hash = xxhash.xxh3_64_intdigest(head, self._count)
            head += _CHECKS.pack(head_hash & 0xFFFF, head_hash ^ xxhash.xxh3_64_intdigest(payload))
        self._advance(frame)
        return head

    def read(self, data: bytearray | memoryview, start: int) -> tuple[Frame, int] | None:
        """Return the frame at `start` and where it ends; None until all of it is there.

        Raises:
            BadFrameError: The header is damaged; the stream cannot go on.
            FrameTooLargeError: It announces more than a compact frame may carry.
            ChecksumError: The payload is not what its sender hashed.
        """
        try:
            header, payload_at = self._read_header(data, start)
        except (IndexError, struct.error):
            return None
        except OverflowError as error:
            raise BadFrameError(f"a compact frame header has {error}") from error
        end = payload_at + header.length
        if end > len(data):
            return None
        payload = bytes(data[payload_at:end])
        if self._is_hashed:
            check_payload(header, payload)
        frame = Frame(header.type, payload, header.flow, header.sequence, header.flags)
        self._advance(frame)
        return frame, end

    def _read_header(self, data: bytearray | memoryview, start: int) -> tuple[Header, int]:
        first = data[start]
        length, end = read_varint(data, start + 1)
        flags, flow, sequence, digest = FLAG_LAST, 0, 0, 0
        kind: FrameType | None = FrameType.UNIT
        if first & _FORM != _UNIT:
            kind, flags = _MESSAGE_TYPES.get(first & ~_FORM), _MESSAGE_FLAGS[first & _FORM]
        elif first & _HAS_SEQUENCE:
            flow, (sequence, end) = first & _FLOW_MAX, read_varint(data, end)
        else:
            flow = first & _FLOW_MAX
            sequence = self._next_sequences[flow]
        head, is_sound = bytes(data[start:end]), True
        if self._is_hashed:
            check, digest = _CHECKS.unpack_from(data, end)
            head_hash = xxhash.xxh3_64_intdigest(head, self._count)
            is_sound, digest = check == head_hash & 0xFFFF, digest ^ head_hash
            end += _CHECKS.size
        if kind is None or not is_sound:
            raise BadFrameError(f"compact frame header [{head.hex(' ')}] is damaged")
        if length > COMPACT_BYTES_MAX:
            raise FrameTooLargeError(
                f"a compact frame of {length:,} bytes, {COMPACT_BYTES_MAX:,} are allowed"
            )
        return Header(kind, flags, flow, length, sequence, digest), end

    def _advance(self, frame: Frame) -> None:
        self._count += 1
        if frame.type is FrameType.UNIT:
            self._next_sequences[frame.flow] = frame.sequence + 1


_MESSAGE_TYPES: Final = {n: kind for n, kind in FRAME_TYPES.items() if kind is not FrameType.UNIT}
