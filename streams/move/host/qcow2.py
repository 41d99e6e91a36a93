"""Reads the header of a qcow2 image, and writes an empty one."""

import os
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

_MAGIC: Final = b"QFI\xfb"
_HEADER: Final = struct.Struct(">8xQI16xIQ")
_NAME_BYTES_MAX: Final = 1_023
_L1_ENTRY_BYTES: Final = 8
_L1_BYTES_MAX: Final = 32 << 20
_CHAIN_MAX: Final = 64
# Magic, version, cluster bits, size, L1 entries and offset, refcount table's offset and clusters.
_EMPTY_HEADER: Final = struct.Struct(">4sI12xIQ4xIQQI")
_EMPTY_VERSION: Final = 2
_CLUSTER_BITS: Final = 16
_CLUSTER_BYTES: Final = 1 << _CLUSTER_BITS
_BYTES_PER_L1_ENTRY: Final = 512 << 20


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


def backing_chain(path: Path) -> Iterator[str]:
    """Yield the backing files below an image, each as the one above names it."""
    for _ in range(_CHAIN_MAX):
        if not path.is_file():
            return
        with path.open("rb") as image:
            name = backing_file(image.fileno())
        if name is None or "\0" in name:
            return
        yield name
        path = path.parent / name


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


def write_empty(path: Path, size_bytes: int) -> None:
    """Write an image without data. It has no reference counts, so it may only be read."""
    l1_entries = size_bytes // _BYTES_PER_L1_ENTRY + 1
    l1_offset = 2 * _CLUSTER_BYTES
    header = _EMPTY_HEADER.pack(
        _MAGIC, _EMPTY_VERSION, _CLUSTER_BITS, size_bytes, l1_entries, l1_offset, _CLUSTER_BYTES, 1
    )
    path.unlink(missing_ok=True)
    with path.open("xb") as image:
        image.write(header)
        image.truncate(l1_offset + l1_entries * _L1_ENTRY_BYTES)


def _header(descriptor: int) -> _Header | None:
    start = os.pread(descriptor, _HEADER.size, 0)
    if len(start) < _HEADER.size or not start.startswith(_MAGIC):
        return None
    header = _Header(*_HEADER.unpack(start))
    last_offset = max(header.backing_file_offset, header.l1_table_offset)
    return header if last_offset <= os.fstat(descriptor).st_size else None
