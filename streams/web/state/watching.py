"""One watch: changed entities of this node and of others, as JSON lines, coalesced."""

import asyncio
import contextlib
import json
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from typing import Final

from aiohttp import web

from schemas.errors import DwcpError, NodeError, PartitionNotHeldError
from streams.state.queries.client_table import ClientTable, IdBudget
from streams.state.queries.filters import Filter
from streams.web.server.forwarding import FILTERED, PARTITIONS, Forwarder
from streams.web.server.lines import (
    KEEP_ALIVE_S,
    PROGRESS_S,
    WRITE_BYTES,
    begin_lines,
    error_line,
    in_chunks,
    wants_progress,
)

WATCH_PENDING_MAX: Final = 10_000  # entities, not changes: what is not read yet is coalesced
WATCH_PENDING_BYTES_MAX: Final = 32 << 20
SHARED_PENDING_BYTES_MAX: Final = 256 << 20  # beyond it, a watch that is behind ends sooner
_ENTRY_BYTES: Final = 100

Line = bytes | Callable[[Filter], bytes]
"""The line of one of this node's entities is made when it is written: the entity is held anyway."""


@dataclass(slots=True)
class Budgets:
    """What a node's watches without `from` hold in all."""

    ids: IdBudget = field(default_factory=IdBudget)
    pending_bytes: int = 0


class Watching:
    """What one client has not read yet."""

    def __init__(
        self, request: web.Request, here: AbstractSet[int], wanted: Filter, budgets: Budgets
    ) -> None:
        self.filter = wanted
        self.table = ClientTable(budgets.ids, is_empty=False)
        self._request = request
        self._only = here if PARTITIONS in request.query else None
        self._budgets = budgets
        self._pending: OrderedDict[str, Line] = OrderedDict()
        self._pending_bytes = 0
        self._is_writing = False
        self._arrived = asyncio.Event()
        self._end = ("", "")

    def queue_own(self, partition: int, entity_id: str, line: Line) -> None:
        """Queue the line of an entity that changed at this node."""
        if self._only is None or partition in self._only:
            self._queue(entity_id, line)

    def fail(self, error: DwcpError) -> None:
        """End the watch, because a change cannot be shown."""
        if isinstance(error, PartitionNotHeldError):
            self._on_moved()
        else:
            self._finish(error.reason, str(error))

    def close(self) -> None:
        """Return all memory to the budgets."""
        self.table.forget()
        self._drop_pending()

    def _queue(self, entity_id: str, line: Line) -> None:
        """Keep nothing more once the watch has to end: its client may never read again."""
        if self._end[0]:
            return
        self._count_bytes(_held_bytes(line) - _held_bytes(self._pending.get(entity_id, b"")))
        self._pending[entity_id] = line
        self._arrived.set()
        is_short = self._is_writing and self._budgets.pending_bytes > SHARED_PENDING_BYTES_MAX
        bytes_max = WRITE_BYTES if is_short else WATCH_PENDING_BYTES_MAX
        if len(self._pending) > WATCH_PENDING_MAX or self._pending_bytes > bytes_max:
            self._drop_pending()
            limit = f"{WATCH_PENDING_MAX:,} entities or {bytes_max:,} bytes"
            self._finish("TooSlow", f"the watch is more than {limit} behind: dump and watch again")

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

    async def run(
        self,
        forwarder: Forwarder,
        elsewhere: Mapping[str, list[int]],
        keep_bound: Callable[[], Awaitable[None]],
        next_move: asyncio.Event,
    ) -> web.StreamResponse:
        """Write lines until the client is too slow, partitions move, or something else fails."""
        moved = asyncio.ensure_future(next_move.wait())
        moved.add_done_callback(lambda it: None if it.cancelled() else self._on_moved())
        begun = {url: asyncio.Event() for url in elsewhere}
        tasks = [
            asyncio.ensure_future(self._follow(forwarder, url, partitions, begun[url]))
            for url, partitions in elsewhere.items()
        ]
        tasks.append(asyncio.ensure_future(self._end_with(keep_bound)))
        try:
            for has_begun in begun.values():  # the client relies on all changes after our answer
                await has_begun.wait()
            response = await begin_lines(self._request, {FILTERED: "true"})
            await self._write_all(response)
        finally:
            for task in (moved, *tasks):
                task.cancel()
            await asyncio.gather(moved, *tasks, return_exceptions=True)
        return response

    async def _write_all(self, response: web.StreamResponse) -> None:
        silence_s = PROGRESS_S if wants_progress(self._request) else KEEP_ALIVE_S
        while not self._end[0]:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(silence_s):
                    await self._arrived.wait()
            self._arrived.clear()
            # An empty line when nothing came, so that a client that left is noticed.
            lines = self._take_lines() if self._pending else [b"\n"]
            self._is_writing = True
            for chunk in in_chunks(lines):
                await response.write(chunk)
            self._is_writing = False
        await response.write(error_line(*self._end))

    async def _follow(
        self, forwarder: Forwarder, url: str, partitions: list[int], has_begun: asyncio.Event
    ) -> None:
        try:
            is_filtered = not self.filter.is_by_id
            lines = forwarder.lines(
                url, self._request, partitions, is_filtered=is_filtered, on_begun=has_begun.set
            )
            async for line in lines:
                self._queue(json.loads(line)["entity"], line)
            self._finish("NodeStopped", f"{url} ended: dump and watch again")
        except NodeError as error:
            self._finish(error.reason, f"{error}: dump and watch again")
        finally:
            has_begun.set()

    async def _end_with(self, keep_bound: Callable[[], Awaitable[None]]) -> None:
        try:
            await keep_bound()
        except DwcpError as error:
            self._finish(error.reason, str(error))

    def _on_moved(self) -> None:
        self._finish("PartitionsMoved", "partitions moved: dump and watch again")

    def _finish(self, reason: str, message: str) -> None:
        self._end = self._end if self._end[0] else (reason, message)
        self._arrived.set()


def _held_bytes(line: Line) -> int:
    return len(line) if isinstance(line, bytes) else _ENTRY_BYTES
