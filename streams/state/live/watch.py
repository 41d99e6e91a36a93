"""One client's watch: its position, and the lines that wait to be written."""

import asyncio
import json
from collections.abc import Iterator
from typing import Any, Final

from connectors.ciphertext.jwe import START
from connectors.json_lines import PROGRESS_S, WRITE_BYTES, in_chunks
from schemas.errors import DwcpError
from streams.state.crdt.documents import in_one_line
from streams.state.live.positions import Position
from streams.state.queries.client_table import ClientTable
from streams.state.queries.filters import Filter
from streams.state.queries.watch_index import EntityChange

_PULSE_S: Final = PROGRESS_S + 0.5  # a feed that keeps up confirms sooner
_IMPATIENT_S: Final = 10.0
_to_json: Final = json.JSONEncoder(separators=(",", ":")).encode


class TopicWatch:
    """A feed queues its lines, and its request's handler takes them.

    Attributes:
        position: At or after its last queued line.
        is_frequent: Its client has asked for frequent progress, and understands confirmations.
        is_filled: The topic was found to have all entities since the watch began.
        needs_feed: It is new, or was too slow for its last feed.
        error: Ends the watch after its queued lines.
        has_room: Clear while a feed should queue no more.
    """

    def __init__(
        self, wanted: Filter, position: Position, table: ClientTable, *, is_frequent: bool = False
    ) -> None:
        self.filter = wanted
        self.position = position
        self.table = table
        self.is_frequent = is_frequent
        self.is_filled = False
        self.needs_feed = True
        self.error: DwcpError | None = None
        self.has_room = asyncio.Event()
        self._pieces: list[bytes] = []  # a line's head is shared by all watches that get it
        self._size_bytes = 0
        self._has_news = asyncio.Event()
        self._silent_until_s = 0.0
        self._timer: asyncio.TimerHandle | None = None
        self._began_s = asyncio.get_running_loop().time()
        self._has_new_position = False
        self._progress_due_s = 0.0
        self.has_room.set()

    @property
    def has_lines(self) -> bool:
        """Whether `take` would return any."""
        return bool(self._pieces)

    @property
    def is_impatient(self) -> bool:
        """Whether it has just begun and waits for a publisher, as after the loss of a node."""
        if self.is_filled or not self.is_frequent:
            return False
        return asyncio.get_running_loop().time() - self._began_s < _IMPATIENT_S

    def queue(self, head: bytes) -> None:
        """Queue a line that ends with the present position."""
        tail = f',"position":{_to_json(str(self.position))}}}\n'.encode()
        self._has_new_position = True
        self._queue(head, tail)

    def confirm(self, until_s: float) -> None:
        """Say that the lines so far are current until a time of the loop, which may be past."""
        if self.is_frequent:
            now_s = asyncio.get_running_loop().time()
            elapsed_s, left_s = now_s - self._began_s, max(0.0, until_s - now_s)
            self._queue(b'{"elapsed_s":%.3f,"current_for_s":%.3f}' % (elapsed_s, left_s), b"\n")

    def queue_progress(self, *, is_caught_up: bool, trouble: str = "") -> None:
        """Queue a line without an entity; `trouble` is why the topic is not written."""
        remarks = {"trouble": trouble} if trouble else {}
        self.queue(_head({"caught_up": is_caught_up, **remarks}))

    def fail(self, error: DwcpError) -> None:
        """End the watch."""
        self.error = error
        self._has_news.set()

    async def wait(self, silence_s: float) -> None:
        """Wait for a line or an error. Clients take a longer silence for a dead node."""
        self._has_news.clear()
        now_s = asyncio.get_running_loop().time()
        if self._has_new_position:
            self._has_new_position = False
            self._progress_due_s = now_s + silence_s
        pulse_s = _PULSE_S if self.is_frequent else silence_s
        self._silent_until_s = min(self._progress_due_s, now_s + pulse_s)
        if self._timer is None:  # one outlasts many lines, to save CPU
            self._set_timer()
        await self._has_news.wait()

    def close(self) -> None:
        """Release what it holds, after it has left its feed."""
        self.table.forget()
        if self._timer is not None:
            self._timer.cancel()

    def take(self) -> Iterator[bytes]:
        """Return the queued lines."""
        pieces, self._pieces, self._size_bytes = self._pieces, [], 0
        self.has_room.set()
        return in_chunks(pieces)

    def _queue(self, head: bytes, tail: bytes) -> None:
        self._pieces += head, tail
        self._size_bytes += len(head) + len(tail)
        if self._size_bytes >= WRITE_BYTES:
            self.has_room.clear()
        self._has_news.set()

    def _set_timer(self) -> None:
        due_s = self._silent_until_s
        self._timer = asyncio.get_running_loop().call_at(due_s, self._on_timer, due_s)

    def _on_timer(self, due_s: float) -> None:
        self._timer = None
        if self._silent_until_s > due_s:
            self._set_timer()
        elif self._has_news.is_set():
            return
        elif due_s < self._progress_due_s:
            self._queue(b"", b"\n")
        else:
            self.queue_progress(is_caught_up=False)


def document_head(change: EntityChange, version: int) -> bytes:
    """Return the line of an entity that matches, up to its position."""
    text = change.text
    document = _to_json(change.document) if text is None or START in text else in_one_line(text)
    name, kind = _to_json(change.entity_id), _to_json(change.entity_type)
    return f'{{"entity":{name},"type":{kind},"document":{document},"version":{version}'.encode()


def removal_head(change: EntityChange, version: int) -> bytes:
    """Return the line of an entity that does not match, up to its position."""
    line = {"entity": change.entity_id, "type": "", "document": None, "version": version}
    return _head(line if change.absence is None else line | {"absence": change.absence})


def _head(line: dict[str, Any]) -> bytes:
    return _to_json(line).removesuffix("}").encode()
