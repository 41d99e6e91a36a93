"""The encoding `keyed`: each change as edits of its entity's last text. Pure.

The kernel turns a unit into columns, which go through the flow's window behind these numbers: the
cache's budget in KiB, doubled, plus one if the cache begins empty; then each column's length. The
budget travels with every unit, so both ends forget the same entities at the same moment.
"""

import functools
from typing import TYPE_CHECKING, Final

from schemas.errors import BadUnitError
from schemas.kernels import select
from schemas.registry import kept_header
from transport.hde.kernel import reference
from transport.hde.kernel.columns import Reader, Writer
from transport.hde.node_memory import NodeMemory, Share

if TYPE_CHECKING:
    kernel = reference  # both have its signatures
else:
    kernel = select(reference)

IS_COMPILED: Final = kernel is not reference


@functools.cache
def event_headers() -> bytes:
    """Return what the kernel knows changes by. Later versions need a new capability to join."""
    names = ("StateChange", "StateBatch")
    return b"".join(kept_header(name, version) for name in names for version in (1, 2))


def content_bytes_max(raw_bytes: int) -> int:
    """Return the most that a unit may put through the window."""
    return 2 * raw_bytes + 1_024


class KeyedEncoder:
    """The sending end of a flow."""

    def __init__(self, memory: NodeMemory) -> None:
        self._share = Share(memory)
        self._end: reference.Encoder | None = None

    @property
    def has_cache(self) -> bool:
        """Tell whether the next unit builds on earlier ones."""
        return self._end is not None

    def forget(self) -> None:
        """Free the cache; the next unit tells the receiver to do the same."""
        self._end = None
        self._share.release()

    def encode(self, raw: bytes, granted_bytes: int) -> bytes | None:
        """Return what stands for a unit; None if the window has to take it as it is."""
        is_first = self._end is None
        end = self._end or kernel.Encoder(event_headers())
        budget_kib = min(granted_bytes, self._share.renew()) >> 10
        columns = end.encode(raw, budget_kib << 10)
        if columns is None:
            return None
        self._end, self._share.used_bytes = end, end.size_bytes()
        head = Writer()
        for number in (2 * budget_kib + is_first, *map(len, columns)):
            head.number(number)
        content = b"".join((head, *columns))
        if len(content) > content_bytes_max(len(raw)):
            self.forget()
            return None
        return content


class KeyedDecoder:
    """The receiving end of a flow."""

    def __init__(self, memory: NodeMemory) -> None:
        self._share = Share(memory)
        self._end: reference.Decoder | None = None
        self._granted_bytes_max = 0  # units under way do not know of a smaller grant yet

    def grant(self) -> int:
        """Return how much the sender may make us remember from now on."""
        granted_bytes = self._share.renew()
        self._granted_bytes_max = max(self._granted_bytes_max, granted_bytes)
        return granted_bytes

    def forget(self) -> None:
        """Free the cache."""
        self._end = None
        self._share.release()

    def decode(self, content: bytes, raw_bytes: int) -> bytes:
        """Undo `KeyedEncoder.encode`; raises `BadUnitError`."""
        try:
            return self._decode(Reader(content), raw_bytes)
        except ValueError as error:
            self.forget()
            raise BadUnitError(f"a keyed unit: {error}") from error

    def _decode(self, content: Reader, raw_bytes: int) -> bytes:
        budget_kib, is_first = divmod(content.number(), 2)
        if budget_kib << 10 > self._granted_bytes_max:
            raise ValueError(f"a cache of {budget_kib:,} KiB was not granted (hde.memory_mib)")
        sizes = [content.number() for _ in range(reference.COLUMNS)]
        columns = tuple(map(content.take, sizes))
        content.end()
        end = self._end = kernel.Decoder(event_headers()) if is_first else self._end
        if end is None:
            raise ValueError("it builds on units that were not read")
        raw = end.decode(columns, budget_kib << 10, raw_bytes)
        self._share.used_bytes = end.size_bytes()
        return raw
