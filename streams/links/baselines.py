"""Baselines: bytes that both ends of a link hold, named by their hash. Pure.

A flow begins its zstd window with one, so that its first units are small, too. Each is kept and
sent as a difference to the one before it, a whole one after so many.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

import zstandard

from schemas.errors import BadUnitError
from schemas.registry import Record
from transport.hde.blob import decode_blob, encode_blob
from transport.hde.unit import NOTHING, Named

CONTENT_BYTES_MAX: Final = 1 << 24
POSTED: Final = " posted "  # in `Baseline.node`, before a service's id
_SAMPLE_BYTES: Final = 2_048
_LEVEL: Final = 3


def train(values: Sequence[bytes], size_bytes: int) -> bytes:
    """Return a zstd dictionary trained on records; the last of them where they are too few."""
    pieces: list[bytes | bytearray | memoryview[int]] = [
        value[at : at + _SAMPLE_BYTES]
        for value in values
        for at in range(0, len(value), _SAMPLE_BYTES)
    ]
    latest = b"".join(pieces)[-size_bytes:]
    if len(latest) < size_bytes:
        return latest
    try:
        return zstandard.train_dictionary(size_bytes, pieces, level=_LEVEL).as_bytes()
    except zstandard.ZstdError:  # they are too much alike
        return latest


@dataclass(slots=True)
class Chain:
    """The baselines of one node, each against the one before.

    Args:
        region: Whose log they are of.
        node: Who makes them.
        length_max: Differences after a whole one; 0: all are whole.

    Attributes:
        newest: The newest one.
        names: Of all that the newest one needs, the whole one first.
    """

    region: str
    node: str
    length_max: int = 10
    newest: Named = NOTHING
    names: list[int] = field(default_factory=list)

    def add(self, content: bytes, now_ms: int) -> tuple[Record, list[int]]:
        """Return the next one's record, and the names that nobody needs any more."""
        is_whole = not self.names or len(self.names) > self.length_max
        base, self.newest = NOTHING if is_whole else self.newest, Named.of(content)
        record = self._record(base, now_ms)
        pruned = self.names if is_whole else []
        self.names = [*([] if is_whole else self.names), self.newest.name]
        return record, [name for name in pruned if name != self.newest.name]

    def whole(self, now_ms: int) -> Record:
        """Return the newest one as a whole, for who lacks those before."""
        return self._record(NOTHING, now_ms)

    def _record(self, base: Named, now_ms: int) -> Record:
        return {
            "name": name_bytes(self.newest.name),
            "region": self.region,
            "node": self.node,
            "created_ms": now_ms,
            "base": name_bytes(base.name) if base.name else b"",
            "chain": len(self.names) if base.name else 0,
            "content_bytes": len(self.newest.content),
            "unit": encode_blob(self.newest, base),
        }


class Held(NamedTuple):
    """A baseline that is here; `created_ms` by its maker's clock."""

    region: str
    node: str
    created_ms: int
    content: bytes


class Directory:
    """All that a node holds.

    Args:
        bytes_max: Content of one region; the oldest goes first.
    """

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._held: dict[int, Held] = {}
        self._hits: Counter[int] = Counter()

    def find(self, name: int) -> bytes | None:
        """Return content by name, for a flow that begins with it; also from other threads."""
        one = self._held.get(name)
        self._hits[name] += one is not None
        return None if one is None else one.content

    def content(self, name: int) -> bytes:
        """Return content by name without counting a hit; empty if it is not held."""
        return self._held[name].content if name in self._held else b""

    def take(self, record: Record) -> None:
        """Hold what a `Baseline` record stands for; the oldest of its region may have to go.

        Raises:
            BadUnitError: It does not decode, is not what its name says, or needs one that is gone.
        """
        base, name = NOTHING, int.from_bytes(record["name"], "big")
        if record["base"]:
            base_name = int.from_bytes(record["base"], "big")
            if base_name not in self._held:
                raise BadUnitError(f"baseline {base_name:016x} is not held here")
            base = Named(self._held[base_name].content, base_name)
        found = decode_blob(record["unit"], CONTENT_BYTES_MAX, base)
        if found.name != name:
            raise BadUnitError(f"baseline {name:016x} is not what its name says")
        region = record["region"]
        self.forget(name)
        self._held[name] = Held(region, record["node"], record["created_ms"], found.content)
        own = [one for one, held in self._held.items() if held.region == region]
        while len(own) > 1 and sum(len(self._held[n].content) for n in own) > self._bytes_max:
            self.forget(own.pop(0))

    def forget(self, name: int) -> None:
        """Let one go."""
        self._held.pop(name, None)
        self._hits.pop(name, None)

    def expire(self, oldest_ms: int) -> None:
        """Let the trained ones go that were made before a time."""
        for name, held in list(self._held.items()):
            if held.created_ms < oldest_ms and POSTED not in held.node:
                self.forget(name)

    def to_json(self) -> list[dict[str, Any]]:
        """List what is held."""
        return [
            {
                "name": f"{name:016x}",
                "region": one.region,
                "node": one.node.partition(POSTED)[0],
                "id": one.node.partition(POSTED)[2] or None,
                "created_ms": one.created_ms,
                "bytes": len(one.content),
                "hits": self._hits[name],
            }
            for name, one in self._held.items()
        ]


def name_bytes(name: int) -> bytes:
    """Return the 8 bytes of a name."""
    return name.to_bytes(8, "big")
