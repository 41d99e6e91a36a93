"""The encoding `keyed`: each change as edits of its entity's last text. Pure.

These edits are a change's *delta*. The field `deltas` of a `StateChange` is unrelated.

The kernel turns a unit into columns, which go through the flow's window behind these numbers: the
cache's budget in KiB, doubled, plus one if the cache begins empty; then each column's length. The
budget travels with every unit, so both ends forget the same entities at the same moment.

A cache may outlive its session. The receiver names its `CachePosition` in every ACK. In the next
session the sender goes back to that position, and then both ends do the same *sweep*. That is a
unit of these numbers: the cache's id, its step count, the budget in KiB; then one bit for each
entry and each template, set if it stays.
"""

import contextlib
import functools
import threading
from collections.abc import Container
from typing import TYPE_CHECKING, Final, Generic, NamedTuple, TypeVar

import numpy as np
import orjson

from schemas.errors import BadUnitError
from schemas.kernels import select
from schemas.registry import kept_header
from transport.hde.kernel import reference
from transport.hde.kernel.columns import Reader, Writer
from transport.hde.node_memory import NodeMemory, Share
from transport.hde.unit import content_hash

if TYPE_CHECKING:
    kernel = reference  # both have its signatures
else:
    kernel = select(reference)

IS_COMPILED: Final = kernel is not reference
_JOURNAL_SHARE: Final = 8  # beside a full cache; `NodeMemory` leaves an eighth free

_Kernel = TypeVar("_Kernel", reference.Encoder, reference.Decoder)


@functools.cache
def event_headers() -> bytes:
    """Return what the kernel knows changes by. Later versions need a new capability to join."""
    names = ("StateChange", "StateBatch")
    return b"".join(kept_header(name, version) for name in names for version in (1, 2))


def content_bytes_max(raw_bytes: int) -> int:
    """Return the most that a unit may put through the window."""
    return 2 * raw_bytes + 1_024


def entity_of(name: bytes) -> str:
    """Return the entity's id or record's key with which the name of an entry begins."""
    reader = Reader(name)
    entity_id = reader.string().decode(errors="replace")
    is_opaque = reader.at == len(name) - 1  # see `opaque_name`, which leaves JSON's escapes in
    if is_opaque and "\\" in entity_id:
        with contextlib.suppress(orjson.JSONDecodeError):
            return str(orjson.loads(f'"{entity_id}"'))
    return entity_id


class CachePosition(NamedTuple):
    """Which cache an end holds, and how often its entries have changed. An id is never 0."""

    cache_id: int
    step_count: int


class KeyedEnd(Generic[_Kernel]):
    """A cache, and the session that uses it.

    Attributes:
        position: After the last unit; None without a cache.
    """

    def __init__(self, memory: NodeMemory) -> None:
        self.position: CachePosition | None = None
        self._share = Share(memory)
        self._end: _Kernel | None = None
        self._token: bytes | None = None
        self._last_unit_token: bytes | None = None

    @property
    def has_cache(self) -> bool:
        """Tell whether the next unit builds on earlier ones."""
        return self._end is not None

    @property
    def size_bytes(self) -> int:
        """About how much memory the cache takes."""
        return self._share.used_bytes

    @property
    def is_open(self) -> bool:
        """Tell whether it is between `open` and `close`."""
        return self._token is not None

    @property
    def is_suspended(self) -> bool:
        """Tell whether the cache is of an earlier session, and needs a sweep before it is used."""
        return self.has_cache and self._last_unit_token != self._token

    def open(self, token: bytes) -> None:
        """Serve the session with this token, and keep the cache beyond it."""
        self._token = token

    def close(self) -> None:
        """End the session. Without `open`, that frees the cache."""
        if not self.is_open:
            self.forget()
        self._token = None
        self._share.stop_growing()

    def forget(self) -> None:
        """Free the cache; the sender's next unit tells the receiver to do the same."""
        self._end = self.position = None
        self._share.release()

    def _note_unit(self, end: _Kernel, content: bytes, token: bytes | None) -> CachePosition:
        """Take the token from before the work: a session may end while its thread is busy."""
        last = self.position
        cache_id = last.cache_id if last else content_hash((token or b"") + content) >> 1 | 1
        position = self.position = CachePosition(cache_id, end.step_count())
        self._end, self._last_unit_token = end, token
        self._share.used_bytes = end.size_bytes()
        return position


class KeyedEncoder(KeyedEnd[reference.Encoder]):
    """The sending end of a flow.

    Attributes:
        confirmed: The receiver's position, by the last ACK of this session.
    """

    def __init__(self, memory: NodeMemory) -> None:
        super().__init__(memory)
        self.confirmed: CachePosition | None = None
        self._working = threading.Lock()  # a thread of the last session may not have ended

    def encode(self, raw: bytes, granted_bytes: int) -> bytes | None:
        """Return what stands for a unit; None if the window has to take it as it is."""
        token = self._token
        with self._working:
            if self.is_suspended:
                return None
            is_first = self._end is None
            end = self._end or kernel.Encoder(event_headers())
            budget_kib = min(granted_bytes, self._share.renew()) >> 10
            columns = end.encode(raw, budget_kib << 10)
            if columns is None:
                return None
            content = b"".join((_numbers(2 * budget_kib + is_first, *map(len, columns)), *columns))
            if len(content) > content_bytes_max(len(raw)):
                self.forget()
                return None
            position = self._note_unit(end, content, token)
            spare_bytes = _journal_bytes_max(budget_kib << 10, end.size_bytes()) if token else 0
            self._share.used_bytes += end.confirm(self._confirmed_steps(position) or 0, spare_bytes)
            return content

    def names(self) -> list[bytes]:
        """Return the names whose texts are held, as entries or as templates."""
        with self._working:
            end = self._end
            return list(filter(None, end.names())) if end else []

    def sweep(self, unwanted: Container[bytes], granted_bytes: int) -> bytes | None:
        """Forget some `names`, and return what makes the receiver do so; None without a cache.

        A suspended cache first goes back to `confirmed`, or is freed if it cannot.
        """
        token = self._token
        with self._working:
            end, position = self._end, self.position
            if end is None or position is None:
                return None
            if self.is_suspended:
                step_count = self._confirmed_steps(position)
                if step_count is None or not end.rewind(step_count):
                    self.forget()
                    return None
            stays = [name != b"" and name not in unwanted for name in end.names()]
            budget_kib = min(granted_bytes, self._share.renew()) >> 10
            kept = np.packbits(np.array(stays, bool), bitorder="little").tobytes()
            content = _numbers(position.cache_id, end.step_count(), budget_kib) + kept
            end.sweep(kept, budget_kib << 10)
            self._note_unit(end, content, token)
            return content

    def _confirmed_steps(self, ours: CachePosition) -> int | None:
        theirs = self.confirmed
        return theirs.step_count if theirs and theirs.cache_id == ours.cache_id else None


class KeyedDecoder(KeyedEnd[reference.Decoder]):
    """The receiving end of a flow."""

    def __init__(self, memory: NodeMemory) -> None:
        super().__init__(memory)
        self._granted_bytes_max = 0  # units under way do not know of a smaller grant yet

    def grant(self) -> int:
        """Return how much the sender may make us remember from now on."""
        granted_bytes = self._share.renew()
        self._granted_bytes_max = max(self._granted_bytes_max, granted_bytes)
        return granted_bytes

    def decode(self, content: bytes, raw_bytes: int) -> bytes:
        """Undo `KeyedEncoder.encode`; raises `BadUnitError`."""
        try:
            return self._decode(Reader(content), raw_bytes)
        except ValueError as error:
            self.forget()
            raise BadUnitError(f"a keyed unit: {error}") from error

    def sweep(self, content: bytes) -> None:
        """Follow `KeyedEncoder.sweep`; raises `BadUnitError`."""
        try:
            self._sweep(Reader(content))
        except ValueError as error:
            self.forget()
            raise BadUnitError(f"a sweep: {error}") from error

    def _decode(self, content: Reader, raw_bytes: int) -> bytes:
        token = self._token
        budget_kib, is_first = divmod(content.number(), 2)
        budget_bytes = self._checked_budget(budget_kib)
        sizes = [content.number() for _ in range(reference.COLUMNS)]
        columns = tuple(map(content.take, sizes))
        content.end()
        if is_first:
            self._end = self.position = None
        end = kernel.Decoder(event_headers()) if is_first else self._end
        if end is None or self.is_suspended:
            raise ValueError("it builds on units that were not read")
        raw = end.decode(columns, budget_bytes, raw_bytes)
        self._note_unit(end, content.content, token)
        return raw

    def _sweep(self, content: Reader) -> None:
        token, end = self._token, self._end
        position = CachePosition(content.number(), content.number())
        if end is None or position != self.position:
            raise ValueError("it builds on a cache that is not held here")
        budget_bytes = self._checked_budget(content.number())
        end.sweep(content.content[content.at :], budget_bytes)
        self._note_unit(end, content.content, token)

    def _checked_budget(self, budget_kib: int) -> int:
        if budget_kib << 10 > self._granted_bytes_max:
            raise ValueError(f"a cache of {budget_kib:,} KiB was not granted (hde.memory_mib)")
        return budget_kib << 10


def _journal_bytes_max(budget_bytes: int, cache_bytes: int) -> int:
    return max(budget_bytes - cache_bytes, budget_bytes // _JOURNAL_SHARE)


def _numbers(*numbers: int) -> bytes:
    head = Writer()
    for number in numbers:
        head.number(number)
    return bytes(head)
