"""A write to a disk, without the pages that the target's disk has already. Pure.

A patch is the SHA-256 of the whole write, a byte for each page, and the pages whose byte is set.
Page hashes are short, so the target checks the result.
"""

import hashlib
from typing import Final

import numpy as np
from numpy.typing import NDArray

from schemas.errors import MoveError
from streams.move.model.pages import PAGE_BYTES, page_hashes

_DIGEST_BYTES: Final = 32


def make_patch(content: bytes, held: bytes, is_stale: NDArray[np.bool_]) -> bytes | None:
    """Return a patch of whole pages, or None if the target has none of them.

    Args:
        content: What is written.
        held: `page_hashes` of what the target had there.
        is_stale: The pages that were written since.
    """
    differs = np.frombuffer(page_hashes(content), np.uint64) != np.frombuffer(held, np.uint64)
    is_sent = differs | is_stale
    if is_sent.all():
        return None
    digest = hashlib.sha256(content).digest()
    return b"".join((digest, is_sent.tobytes(), _pages(content)[is_sent].tobytes()))


def apply_patch(patch: bytes, before: bytes) -> bytes:
    """Return what was written, or raise `MoveError`."""
    pages_at = _DIGEST_BYTES + len(before) // PAGE_BYTES
    try:
        pages = _pages(before).copy()
        pages[np.frombuffer(patch[_DIGEST_BYTES:pages_at], np.bool_)] = _pages(patch[pages_at:])
    except (ValueError, IndexError) as error:
        raise MoveError(f"the source sent no valid patch: {error}") from error
    content = pages.tobytes()
    if hashlib.sha256(content).digest() != patch[:_DIGEST_BYTES]:
        raise MoveError("a disk failed its checksum: give the waiting QEMU an empty one")
    return content


def _pages(content: bytes) -> NDArray[np.uint8]:
    return np.frombuffer(content, np.uint8).reshape(-1, PAGE_BYTES)
