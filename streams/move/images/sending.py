"""The source's end of an image's move."""

import asyncio
import contextlib
import hashlib
import time
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from statistics import fmean
from typing import Final, NamedTuple

from schemas.errors import MoveError
from schemas.registry import Record
from streams.move import status
from streams.move.host.tasks import in_thread
from streams.move.images.files import SourceImage, hash_place, hash_zeros
from streams.move.link.session import Conversation, LinkBrokeError, MoveLink
from streams.move.model.messages import Receipt, from_body
from streams.move.model.outbox import Outbox
from streams.move.model.pages import EXTENT_BYTES, SeenPages, encode_extent, extent_count
from streams.move.status import MoveStatus

_SUMS_MAX: Final = 32  # states of the hash; more than the target is ever behind
_RECENT_EXTENTS: Final = 256
_PACE_KNOWN_S: Final = 4.0  # before that, extents only fill the queue


class _Sent(NamedTuple):
    at_s: float
    offset: int
    size_bytes: int


class SendingMove:
    """One image on its way out, over as many sessions as it takes.

    Args:
        move: Told of the progress.
        image: What is sent.
    """

    def __init__(self, move: MoveStatus, image: SourceImage) -> None:
        self._move = move
        self._image = image
        self._seen = SeenPages()
        self._count = extent_count(image.size_bytes)
        self._sums = {0: hashlib.sha256()}  # of all before an extent
        self._next_index = 0  # in this session; requests before it fell into a hole
        self._hole_bytes = 0
        self._has_skipped = False  # then the checksum is not the file's SHA-256
        move.size_bytes = image.size_bytes
        self._link: MoveLink | None = None
        self._extents: deque[_Sent] = deque(maxlen=_RECENT_EXTENTS)
        self._outbox = Outbox()  # the session's, which a closed link forgets
        self._read_bytes = 0  # where the last queued extent ends
        self._queued_bytes = 0  # for the link, over all sessions

    def note_progress(self) -> None:
        """Tell the move how far it is, without what still waits for the link."""
        if not self._extents:
            return
        move = self._move
        waiting_bytes = self._outbox.waiting_bytes(move.id)
        if self._next_index == self._count and not waiting_bytes:
            move.state = status.CHECKING
        move.done_bytes, move.sent_bytes = self._read_bytes, self._queued_bytes
        for extent in reversed(self._extents):
            unsent_bytes = min(waiting_bytes, extent.size_bytes)
            move.done_bytes -= (move.done_bytes - extent.offset) * unsent_bytes // extent.size_bytes
            move.sent_bytes -= unsent_bytes
            waiting_bytes -= unsent_bytes

    def remaining_s(self) -> float | None:
        """Forecast the time left: by the link if it is the limit, else by the pace so far."""
        if self._link is None or not self._extents:
            return None
        move = self._move
        left_bytes = move.size_bytes - self._read_bytes
        holes_left = max(0, move.size_bytes - self._image.disk_bytes - self._hole_bytes)
        data_left = max(0, left_bytes - holes_left)
        unsent_bytes = data_left / EXTENT_BYTES * fmean(sent.size_bytes for sent in self._extents)
        seconds = self._link.transfer_s(unsent_bytes + self._link.outbox.waiting_bytes(move.id))
        first = self._extents[0]
        elapsed_s = time.monotonic() - first.at_s
        copied_bytes = move.done_bytes - first.offset
        is_pace_known = copied_bytes > 0 and elapsed_s >= _PACE_KNOWN_S
        if seconds is None and is_pace_known and move.state == status.MOVING:
            seconds = (move.size_bytes - move.done_bytes) * elapsed_s / copied_bytes
        return None if seconds is None else round(seconds, 1)

    async def check(self, link: MoveLink) -> None:
        """Raise `MoveError` if the target would refuse the image."""
        with contextlib.closing(Conversation(link, self._move.id)) as target:
            path = self._move.order.destination
            await target.ask("check", path=path, disk_bytes=self._image.disk_bytes)
        self._move.warnings += self._warnings(b"")

    async def ship(self, link: MoveLink) -> bool:
        """Send what the target asks for; False when the session ends before the move.

        Raises:
            MoveError: One of the two sides cannot go on.
        """
        move, image = self._move, self._image
        target = Conversation(link, move.id)
        self._link, self._outbox = link, link.outbox
        self._queued_bytes = move.sent_bytes
        self._next_index = 0
        move.state = status.MOVING
        sizes = {"size_bytes": image.size_bytes, "disk_bytes": image.disk_bytes}
        target.send("begin", path=move.order.destination, **sizes)
        try:
            receipt = await self._serve(target)
        except LinkBrokeError:
            return False
        except (MoveError, OSError, asyncio.CancelledError) as error:
            target.abort(str(error))
            raise
        finally:
            target.close()
            self._link = None
            self._extents.clear()
        move.warnings += self._warnings(receipt)
        return True

    async def _serve(self, target: Conversation) -> bytes:
        """Send extents until the target is done, and return its receipt."""
        try:
            while not (answer := await target.answer(timeout_s=None))["is_done"]:
                if answer["index"] >= self._next_index:
                    await self._send_extent(target.link, answer)
                    self.note_progress()
        finally:
            self.note_progress()
        return bytes(answer["held"])

    def _warnings(self, receipt: bytes) -> Iterator[str]:
        order = self._move.order
        needs = f"{order.destination} needs the backing file"
        if receipt:
            if missing := from_body(Receipt, receipt).missing_backing_file:
                yield f"{needs} {missing}, which is missing in {order.to}: move that too"
        elif backing_file := self._image.backing_file():
            yield f"{needs} {backing_file}: check that {order.to} has it"
        if self._image.has_writer():
            yield f"a QEMU has {order.path} open for writing: the copy lacks what it has cached"

    async def _send_extent(self, link: MoveLink, answer: Record) -> None:
        index = answer["index"]
        if index not in self._sums or index >= self._count:
            raise MoveError(f"{link.node} asks for extent {index} of {self._count}")
        move = self._move
        sum_ = self._sums[index].copy()
        offset = index * EXTENT_BYTES
        skips = move.options.skip_holes
        find_hole = partial(self._image.hole_bytes, index, is_hashed=not skips)
        hole_bytes = await in_thread(find_hole)
        self._hole_bytes += hole_bytes
        if hole_bytes and skips:
            sent_bytes = link.send(move.id, "skip", index=index, size_bytes=hole_bytes)
            hash_place(sum_.update, offset, hole_bytes)
            self._has_skipped = True
        elif hole_bytes:
            sent_bytes = link.send(move.id, "holes", index=index, size_bytes=hole_bytes)
            await in_thread(hash_zeros, sum_.update, hole_bytes)
        else:
            body = await in_thread(self._encode, index, answer["held"], sum_.update)
            sent_bytes = link.send(move.id, "extent", index=index, body=body)
        if not link.is_open:  # it has dropped the unit, and the target asks for it again
            raise LinkBrokeError("the link broke")
        self._queued_bytes += sent_bytes
        self._read_bytes = min(offset + (hole_bytes or EXTENT_BYTES), move.size_bytes)
        self._extents.append(_Sent(time.monotonic(), offset, sent_bytes))
        self._next_index = extent_count(self._read_bytes)
        self._sums.pop(self._next_index, None)  # so that the order stays that of their use
        self._sums[self._next_index] = sum_
        if len(self._sums) > _SUMS_MAX:  # a restarted target begins at 0 again
            del self._sums[next(oldest for oldest in self._sums if oldest)]
        if self._next_index == self._count:
            sha256 = self._sums[self._count]
            link.send(move.id, "end", body=sha256.digest())
            move.sha256 = "" if self._has_skipped else sha256.hexdigest()

    def _encode(self, index: int, held: bytes, update_sum: Callable[[bytes], None]) -> bytes:
        content = self._image.read(index)
        update_sum(content)
        return encode_extent(content, index, held, self._seen)
