"""One watch: changed entities of this node and of others, as JSON lines, coalesced."""

import asyncio
import contextlib
import json
from collections.abc import Awaitable, Callable, Mapping
from collections.abc import Set as AbstractSet
from typing import Final

from aiohttp import web

from schemas.absence import Absence
from schemas.errors import DwcpError, NodeError, PartitionNotHeldError
from streams.state.crdt.entity import Entity
from streams.state.partitions.view import StateView
from streams.state.queries.client_table import ClientTable
from streams.state.queries.filters import Filter
from streams.state.queries.search import has_values
from streams.web.server.forwarding import FILTERED, Forwarder
from streams.web.server.lines import begin_lines, error_line
from streams.web.state.documents import change_json

WATCH_PENDING_MAX: Final = 10_000  # entities, not changes: what is not read yet is coalesced
WATCH_PENDING_BYTES_MAX: Final = 32 << 20  # of other nodes' lines; our entities are held anyway
CHUNK_BYTES: Final = 256 << 10
KEEP_ALIVE_S: Final = 15.0


class Watching:
    """What one client has not read yet."""

    def __init__(
        self, request: web.Request, here: AbstractSet[int], view: StateView, wanted: Filter
    ) -> None:
        self._request = request
        self._here = here
        self._partition_of = view.store.partition_of
        self._view = view
        self._filter = wanted
        self._table = ClientTable(is_empty=False)
        self._pending: dict[str, Entity | bytes] = {}
        self._pending_bytes = 0
        self._arrived = asyncio.Event()
        self._end = ("", "")

    def note(self, entities: list[Entity]) -> None:
        """Take entities that changed at this node."""
        chosen = [e for e in entities if e.entity_id.startswith(self._filter.prefix)]
        is_part = "partitions" in self._request.query
        for entity in chosen:
            if not is_part or self._partition_of(entity.entity_id) in self._here:
                self._keep(entity.entity_id, entity)
        self._arrived.set()

    def _keep(self, entity_id: str, change: Entity | bytes) -> None:
        """Keep nothing more once the watch has to end: its client may never read again."""
        if self._end[0]:
            return
        self._pending_bytes += _held_bytes(change) - _held_bytes(self._pending.get(entity_id))
        self._pending[entity_id] = change
        if len(self._pending) > WATCH_PENDING_MAX or self._pending_bytes > WATCH_PENDING_BYTES_MAX:
            self._pending.clear()
            limit = f"{WATCH_PENDING_MAX:,} entities or {WATCH_PENDING_BYTES_MAX >> 20} MiB"
            self._finish("TooSlow", f"the watch is more than {limit} behind: dump and watch again")

    async def run(
        self,
        forwarder: Forwarder,
        elsewhere: Mapping[str, list[int]],
        keep_bound: Callable[[], Awaitable[None]],
    ) -> web.StreamResponse:
        """Write lines until the client is too slow, partitions move, or something else fails."""
        response = await begin_lines(self._request, {FILTERED: "true"})
        moved = asyncio.ensure_future(forwarder.moves.next().wait())
        moved.add_done_callback(lambda it: None if it.cancelled() else self._on_moved())
        tasks = [
            asyncio.ensure_future(self._follow(forwarder, url, partitions))
            for url, partitions in elsewhere.items()
        ]
        tasks.append(asyncio.ensure_future(self._end_with(keep_bound)))
        try:
            await self._write_all(response)
        finally:
            for task in (moved, *tasks):
                task.cancel()
            await asyncio.gather(moved, *tasks, return_exceptions=True)
        return response

    async def _write_all(self, response: web.StreamResponse) -> None:
        while not self._end[0]:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._arrived.wait(), KEEP_ALIVE_S)
            self._arrived.clear()
            changes, self._pending, self._pending_bytes = self._pending, {}, 0
            chunk = bytearray()
            for change in changes.values():
                chunk += change if isinstance(change, bytes) else self._line(change)
                if len(chunk) >= CHUNK_BYTES:
                    await response.write(bytes(chunk))
                    chunk.clear()
            # An empty line when nothing came, so that a client that left is noticed.
            await response.write(bytes(chunk) or b"\n")
        await response.write(error_line(*self._end))

    def _line(self, stored: Entity) -> bytes:
        try:
            entity = self._view.shown(stored)
        except PartitionNotHeldError:
            self._on_moved()
            return b""
        wanted, entity_id = self._filter, entity.entity_id
        if not entity.is_visible:
            return self._removal(entity, self._view.store.absence(entity))
        if not wanted.is_by_id:
            is_selected = wanted.selects(entity_id, entity.entity_type)
            if not (is_selected and has_values(entity, wanted, self._view)):
                return self._removal(entity, Absence.UNMATCHED)
            self._table.add(entity_id)
        return f"{change_json(entity, self._view)}\n".encode()

    def _removal(self, entity: Entity, absence: Absence) -> bytes:
        is_by_id = self._filter.is_by_id
        if not is_by_id and not self._table.remove(entity.entity_id, absence):
            return b""
        kind = entity.entity_type if is_by_id else ""
        line = {"entity": entity.entity_id, "type": kind, "document": None, "absence": absence}
        return f"{json.dumps(line)}\n".encode()

    async def _follow(self, forwarder: Forwarder, url: str, partitions: list[int]) -> None:
        try:
            is_filtered = not self._filter.is_by_id
            lines = forwarder.lines(url, self._request, partitions, is_filtered=is_filtered)
            async for line in lines:
                self._keep(json.loads(line)["entity"], line)
                self._arrived.set()
            self._finish("NodeStopped", f"{url} ended: dump and watch again")
        except NodeError as error:
            self._finish(error.reason, f"{error}: dump and watch again")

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


def _held_bytes(change: Entity | bytes | None) -> int:
    return len(change) if isinstance(change, bytes) else 0
