"""Encoding and decoding in threads, with the CPU that they take there."""

import time

from transport.hde.controller import Mode
from transport.session.events import Unit
from transport.session.inbound import InboundSession
from transport.session.outbound import OutboundSession


def encode_timed(session: OutboundSession, raw: bytes, mode: Mode) -> tuple[bytes, int]:
    """Encode a unit, not on the loop; returns it and the CPU that it took, ns."""
    began_ns = time.thread_time_ns()
    unit = session.encode_unit(raw, mode=mode)
    return unit, time.thread_time_ns() - began_ns


def decode_timed(session: InboundSession, unit: Unit) -> tuple[bytes | None, int]:
    """Decode a unit, not on the loop; returns raw bytes and the CPU that it took, ns.

    Raises:
        BadUnitError: It cannot be decoded.
    """
    began_ns = time.thread_time_ns()
    raw = session.decode(unit)
    return raw, time.thread_time_ns() - began_ns
