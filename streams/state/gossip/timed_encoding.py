"""Encoding and decoding of units, with the CPU that they take."""

import asyncio
import time
from collections.abc import Callable
from typing import Final, TypeVar

from transport.hde.controller import Mode
from transport.hde.keyed import IS_COMPILED
from transport.hde.window import LEVEL
from transport.session.events import Unit
from transport.session.inbound import InboundSession
from transport.session.outbound import OutboundSession

INLINE_BYTES_MAX: Final = 32 << 10  # raw; handing so little to a thread costs more than the work
# With the compiled kernel and a fast level, so much takes about one time slice.
QUICK_BYTES_MAX: Final = 768 << 10

_T = TypeVar("_T")


async def in_thread_if_large(raw_bytes: int, work: Callable[[], _T], *, level: int = 0) -> _T:
    """Do the work for units of a size, without holding up the event loop for long.

    `level` is zstd's, if the work compresses.
    """
    bytes_max = QUICK_BYTES_MAX if IS_COMPILED and level <= LEVEL else INLINE_BYTES_MAX
    return await asyncio.to_thread(work) if raw_bytes > bytes_max else work()


def encode_timed(session: OutboundSession, raw: bytes, mode: Mode) -> tuple[bytes, int]:
    """Encode a unit; returns it and the CPU that it took, ns."""
    began_ns = time.thread_time_ns()
    unit = session.encode_unit(raw, mode=mode)
    return unit, time.thread_time_ns() - began_ns


def decode_timed(session: InboundSession, unit: Unit) -> tuple[bytes | None, int]:
    """Decode a unit; returns raw bytes and the CPU that it took, ns.

    Raises:
        BadUnitError: It cannot be decoded.
    """
    began_ns = time.thread_time_ns()
    raw = session.decode(unit)
    return raw, time.thread_time_ns() - began_ns
