"""Names the stretch of a partition's life in which only its logs have changed its entities."""

import contextlib
import os
from collections.abc import Iterator
from typing import Final

from connectors.log import Headers
from streams.state.crdt.partition import PartitionState

HEADER: Final = "dwcp-lineage"  # of the manifest
_FIRST: Final = "first"


class SnapshotLineage:
    """Older snapshots of the same lineage and a replay give the present entities; others do not.

    It ends with a state transfer, a refill or a repair. It also ends with a manifest that lacks it:
    that of `dwcp topics accept`, or of a release that would not have told of a transfer.
    """

    def __init__(self, state: PartitionState) -> None:
        self._state = state
        self._name = _FIRST
        self._merges = 0

    @property
    def name(self) -> str:
        """That of the present entities."""
        if self._merges != self._state.merges:
            self.end()
        return self._name

    def end(self) -> None:
        """Begin another."""
        self._name, self._merges = _new_name(), self._state.merges

    @contextlib.contextmanager
    def kept(self) -> Iterator[None]:
        """Go on although a block, which must not await, drops what the history leaves out too."""
        name = self.name
        yield
        self._name, self._merges = name, self._state.merges

    def load(self, headers: Headers) -> None:
        """Go on from a manifest."""
        self._name = dict(headers).get(HEADER, b"").decode() or _new_name()

    def to_headers(self) -> Headers:
        """Return what `load` reads."""
        return ((HEADER, self.name.encode()),)


def _new_name() -> str:
    return os.urandom(8).hex()
