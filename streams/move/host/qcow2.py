"""Reads the header of a qcow2 image."""

import os
import struct
from pathlib import Path
from typing import Final, NamedTuple

_MAGIC: Final = b"QFI\xfb"
_HEADER: Final = struct.Struct(">8xQI16xIQ")
_NAME_BYTES_MAX: Final = 1_023
_L1_ENTRY_BYTES: Final = 8
_L1_BYTES_MAX: Final = 32 << 20
_CHAIN_MAX: Final = 64


class _Header(NamedTuple):
    backing_file_offset: int
    backing_file_size: int
    l1_size: int
    l1_table_offset: int


def backing_file(descriptor: int) -> str | None:
    """Return the backing file that an image names, if it is qcow2 and has one."""
    header = _header(descriptor)
    if header is None or not header.backing_file_offset:
        return None
    size = min(header.backing_file_size, _NAME_BYTES_MAX)
    name = os.pread(descriptor, size, header.backing_file_offset)
    return name.decode(errors="replace") or None


def missing_backing_file(path: Path) -> str | None:
    """Return the first file of an image's backing chain that the node cannot open."""
    for _ in range(_CHAIN_MAX):
        try:
            if not path.is_file():
                return None if path.is_block_device() else str(path)
            with path.open("rb") as image:
                name = backing_file(image.fileno())
        except OSError:
            return str(path)
        if name is None or ":" in name.partition("/")[0]:  # a network disk
            break
        path = path.parent / name
    return None


def is_unwritten(descriptor: int) -> bool:
    """Tell whether an image is qcow2 and has no cluster of its own."""
    header = _header(descriptor)
    if header is None:
        return False
    size = min(header.l1_size * _L1_ENTRY_BYTES, _L1_BYTES_MAX)
    return not os.pread(descriptor, size, header.l1_table_offset).strip(b"\0")


def _header(descriptor: int) -> _Header | None:
    start = os.pread(descriptor, _HEADER.size, 0)
    if len(start) < _HEADER.size or not start.startswith(_MAGIC):
        return None
    header = _Header(*_HEADER.unpack(start))
    last_offset = max(header.backing_file_offset, header.l1_table_offset)
    return header if last_offset <= os.fstat(descriptor).st_size else None
