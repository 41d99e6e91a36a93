"""A watch without `from`: changed entities of this node and of others, as JSON lines, coalesced."""

import asyncio
import contextlib
from collections import OrderedDict
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Iterator
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from typing import Final

from connectors.json_lines import KEEP_ALIVE_S, PROGRESS_S, WRITE_BYTES, in_chunks
from connectors.timing import wait_for_event
from schemas.errors import DwcpError, NodeError, PartitionNotHeldError
from streams.state.queries.client_table import ClientTable, IdBudget
from streams.state.queries.filters import Filter
from streams.state.reads.documents import id_in_line

WATCH_PENDING_MAX: Final = 10_000  # entities, not changes: what is not read yet is coalesced
WATCH_PENDING_BYTES_MAX: Final = 32 << 20
SHARED_PENDING_BYTES_MAX: Final = 256 << 20  # beyond it, a watch that is behind ends sooner
_ENTRY_BYTES: Final = 100

Line = bytes | Callable[[Filter], bytes]
"""The line of one of this node's entities is made when it is written: the entity is held anyway."""
OwnersLines = Callable[[str, Callable[[], None]], AsyncIterator[bytes]]
"""Watches at another node's address, and calls back once that watch has begun."""


class TooSlowError(DwcpError):
    """A watch's client has left more unread than the node keeps."""


class PartitionsMovedError(DwcpError):
    """A watch would miss the changes at a partition's new owner."""


class NodeStoppedError(DwcpError):
    """Another node has ended its part of a watch."""


@dataclass(slots=True)
class Budgets:
    """What a node's watches without `from` hold in all."""

    ids: IdBudget = field(default_factory=IdBudget)
    pending_bytes: int = 0


class PlainWatch:
    """The changes that one client has not read yet, of all partitions or `only` of some.

    It keeps each entity's newest line, and ends with an error rather than leave one out.
    """

    def __init__(self, wanted: Filter, only: AbstractSet[int] | None, budgets: Budgets) -> None:
        self.filter = wanted
        self.table = ClientTable(budgets.ids, is_empty=False)
        self._only = only
        self._budgets = budgets
        self._pending: OrderedDict[str, Line] = OrderedDict()
        self._pending_bytes = 0
        self._is_writing = False
        self._arrived = asyncio.Event()
        self._error: DwcpError | None = None

    def queue_own(self, partition: int, entity_id: str, line: Line) -> None:
        """Queue the line of an entity that changed at this node."""
        if self._only is None or partition in self._only:
            self._queue(entity_id, line)

    def fail(self, error: DwcpError) -> None:
        """End the watch, because a change cannot be shown."""
        if isinstance(error, PartitionNotHeldError):
            error = PartitionsMovedError("partitions moved: dump and watch again")
        self._finish(error)

    def close(self) -> None:
        """Return all memory to the budgets."""
        self.table.forget()
        self._drop_pending()

    def _queue(self, entity_id: str, line: Line) -> None:
        """Keep nothing more once the watch has to end: its client may never read again."""
        if self._error is not None:
            return
        self._count_bytes(_held_bytes(line) - _held_bytes(self._pending.get(entity_id, b"")))
        self._pending[entity_id] = line
        self._arrived.set()
        is_short = self._is_writing and self._budgets.pending_bytes > SHARED_PENDING_BYTES_MAX
        bytes_max = WRITE_BYTES if is_short else WATCH_PENDING_BYTES_MAX
        if len(self._pending) > WATCH_PENDING_MAX or self._pending_bytes > bytes_max:
            self._drop_pending()
            limit = f"{WATCH_PENDING_MAX:,} entities or {bytes_max:,} bytes"
            self.fail(TooSlowError(f"the watch is more than {limit} behind: dump and watch again"))

    def _take_lines(self) -> Iterator[bytes]:
        while self._pending:
            _, line = self._pending.popitem(last=False)
            self._count_bytes(-_held_bytes(line))
            try:
                yield line if isinstance(line, bytes) else line(self.filter)
            except DwcpError as error:
                self.fail(error)

    def _drop_pending(self) -> None:
        self._pending.clear()
        self._count_bytes(-self._pending_bytes)

    def _count_bytes(self, change: int) -> None:
        self._pending_bytes += change
        self._budgets.pending_bytes += change

    @contextlib.asynccontextmanager
    async def following(
        self,
        urls: Iterable[str],
        lines_at: OwnersLines,
        keep_bound: Callable[[], Awaitable[None]],
        next_move: asyncio.Event,
    ) -> AsyncIterator[None]:
        """Queue the other owners' lines during a block, which begins once all of them watch."""
        begun = {url: asyncio.Event() for url in urls}
        jobs = [self._end_at(next_move), self._end_with(keep_bound)]
        jobs += [self._follow(url, lines_at, has_begun) for url, has_begun in begun.items()]
        tasks = [asyncio.ensure_future(job) for job in jobs]
        try:
            for has_begun in begun.values():
                await has_begun.wait()
            yield
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def chunks(self, *, is_frequent: bool) -> AsyncGenerator[bytes, None]:
        """Yield lines, and finally raise the `DwcpError` that ends the watch."""
        while self._error is None:
            await wait_for_event(self._arrived, PROGRESS_S if is_frequent else KEEP_ALIVE_S)
            self._arrived.clear()
            # An empty line when nothing came, so that a client that left is noticed.
            lines = self._take_lines() if self._pending else [b"\n"]
            self._is_writing = True
            for chunk in in_chunks(lines):
                yield chunk
            self._is_writing = False
        raise self._error.with_traceback(None)  # many watches may share it

    async def _follow(self, url: str, lines_at: OwnersLines, has_begun: asyncio.Event) -> None:
        try:
            async for line in lines_at(url, has_begun.set):
                self._queue(id_in_line(line), line)
            self.fail(NodeStoppedError(f"{url} ended: dump and watch again"))
        except NodeError as error:
            self.fail(NodeError(f"{error}: dump and watch again"))
        finally:
            has_begun.set()

    async def _end_with(self, keep_bound: Callable[[], Awaitable[None]]) -> None:
        try:
            await keep_bound()
        except DwcpError as error:
            self._finish(error)

    async def _end_at(self, next_move: asyncio.Event) -> None:
        await next_move.wait()
        self.fail(PartitionNotHeldError())

    def _finish(self, error: DwcpError) -> None:
        self._error = self._error or error
        self._arrived.set()


def _held_bytes(line: Line) -> int:
    return len(line) if isinstance(line, bytes) else _ENTRY_BYTES
