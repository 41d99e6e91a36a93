"""The source's end of a move."""

import asyncio
import hashlib
import time
from collections import deque
from collections.abc import Callable, Iterator
from statistics import fmean
from typing import Any, Final, TypeVar

from schemas.errors import MoveError
from schemas.registry import Record, encode_bare
from streams.move import status
from streams.move.io.files import SourceImage
from streams.move.messages import Receipt, from_body
from streams.move.pages import EXTENT_BYTES, SeenPages, encode_extent, extent_count
from streams.move.status import MoveStatus

T = TypeVar("T")

SILENT_S: Final = 60.0  # for an answer to a block of a guest's memory
DISK_SILENT_S: Final = 600.0  # for one that waits behind extents, or for a whole disk
_SUMS_MAX: Final = 32  # states of the hash; more than the target is ever behind
_RECENT_EXTENTS: Final = 256
_PACE_KNOWN_S: Final = 4.0  # before that, extents only fill the queue
_EMPTY: Final[Record] = {
    "path": "",
    "size_bytes": 0,
    "disk_bytes": 0,
    "index": 0,
    "body": b"",
    "text": "",
}


async def in_thread(call: Callable[..., T], *args: Any) -> T:
    """Call in a thread; when cancelled, wait for its end first: it uses an open file."""
    running = asyncio.ensure_future(asyncio.to_thread(call, *args))
    try:
        return await asyncio.shield(running)
    except asyncio.CancelledError:
        await asyncio.wait((running,))
        raise


class LinkBrokeError(MoveError):
    """The session has ended."""


class RefusedError(MoveError):
    """The target answered with an error."""


class MoveLink:
    """One session with a node of another region, for the moves that go there.

    Args:
        node: Who answers.
        submit: Queues a unit.

    Attributes:
        transfer_s: Forecasts how long so many more bytes take, while the link is the limit.
        has_checks: The session has the capability `move-checks`.
    """

    def __init__(self, node: str, submit: Callable[[bytes], None]) -> None:
        self.node = node
        self.transfer_s: Callable[[float], float | None] = lambda _: None
        self.has_checks = True
        self._submit = submit
        self._answers: dict[str, asyncio.Queue[Record | None]] = {}
        self._is_open = True

    def begin(self, move_id: str) -> "asyncio.Queue[Record | None]":
        """Return where the answers to a move arrive; None is the end of the session."""
        answers = self._answers[move_id] = asyncio.Queue()
        if not self._is_open:
            answers.put_nowait(None)
        return answers

    def send(self, move_id: str, kind: str, **fields: Any) -> int:
        """Send a unit and return its size."""
        unit = encode_bare("MoveUnit", _EMPTY | {"move": move_id, "kind": kind} | fields)
        if self._is_open:
            self._submit(unit)
        return len(unit)

    def on_answer(self, answer: Record) -> None:
        """Take a `MoveAnswer`; one to a move that has ended is dropped."""
        if (answers := self._answers.get(answer["move"])) is not None:
            answers.put_nowait(answer)

    def forget(self, move_id: str) -> None:
        """End a move."""
        del self._answers[move_id]

    def close(self) -> None:
        """The session has ended."""
        self._is_open = False
        for answers in self._answers.values():
            answers.put_nowait(None)


class Conversation:
    """One move's units and answers within one session."""

    def __init__(self, link: MoveLink, move_id: str) -> None:
        self.link = link
        self._move_id = move_id
        self._answers = link.begin(move_id)

    def send(self, kind: str, **fields: Any) -> int:
        """Send a unit and return its size."""
        return self.link.send(self._move_id, kind, **fields)

    async def answer(self, timeout_s: float | None = SILENT_S) -> Record:
        """Return the next answer.

        Raises:
            LinkBrokeError: None will come.
            RefusedError: It is an error.
            MoveError: It did not come in time.
        """
        try:
            async with asyncio.timeout(timeout_s):
                answer = await self._answers.get()
        except TimeoutError as error:
            raise MoveError(
                f"{self.link.node} did not answer for {timeout_s:g} s: see its log and its QEMU's"
            ) from error
        if answer is None:
            raise LinkBrokeError("the link broke")
        if answer["error"]:
            raise RefusedError(f"{self.link.node}: {answer['error']}")
        return answer

    async def ask(self, kind: str, **fields: Any) -> bytes:
        """Send a unit, and return the `held` of its answer."""
        self.send(kind, **fields)
        return bytes((await self.answer(DISK_SILENT_S))["held"])

    def close(self) -> None:
        """Drop further answers."""
        self.link.forget(self._move_id)


class SendingMove:
    """One image on its way out, over as many sessions as it takes.

    Args:
        move: Told of the progress.
        image: What is sent.
        guest: For a guest's disk, which the target writes in place, the id of the guest's move.
    """

    def __init__(self, move: MoveStatus, image: SourceImage, guest: str | None = None) -> None:
        self._move = move
        self._image = image
        self._guest = guest
        self._seen = SeenPages()
        self._count = extent_count(image.size_bytes)
        self._sums = {0: hashlib.sha256()}  # of all before an extent
        move.size_bytes = image.size_bytes
        self._link: MoveLink | None = None
        self._extents: deque[tuple[float, int]] = deque(maxlen=_RECENT_EXTENTS)  # time, size sent

    def remaining_s(self) -> float | None:
        """Forecast the time left: by the link if it is the limit, else by the pace so far."""
        if self._link is None or not self._extents:
            return None
        extents_left = (self._move.size_bytes - self._move.done_bytes) / EXTENT_BYTES
        seconds = self._link.transfer_s(extents_left * fmean(size for _, size in self._extents))
        elapsed_s = time.monotonic() - self._extents[0][0]
        if seconds is None and extents_left and elapsed_s >= _PACE_KNOWN_S:
            seconds = extents_left * elapsed_s / len(self._extents)
        return None if seconds is None else round(seconds, 1)

    async def ship(self, link: MoveLink) -> bool:
        """Send what the target asks for; False when the session ends before the move.

        Raises:
            MoveError: One of the two sides cannot go on.
        """
        move, image = self._move, self._image
        target = Conversation(link, move.id)
        self._link = link
        move.state = status.MOVING
        sizes = {"size_bytes": image.size_bytes, "disk_bytes": image.disk_bytes}
        kind = "disk" if self._guest else "begin"
        timeout_s = DISK_SILENT_S if self._guest else None
        target.send(kind, path=move.order.destination, text=self._guest or "", **sizes)
        try:
            while not (answer := await target.answer(timeout_s))["is_done"]:
                await self._send_extent(link, answer)
        except LinkBrokeError:
            return False
        except (MoveError, OSError, asyncio.CancelledError) as error:
            target.send("abort", text=str(error))
            raise
        finally:
            target.close()
            self._link = None
            self._extents.clear()
        if self._guest is None:
            move.warnings += self._warnings(answer["held"])
        return True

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
        body = await in_thread(self._encode, index, answer["held"])
        move.sent_bytes += link.send(move.id, "extent", index=index, body=body)
        self._extents.append((time.monotonic(), len(body)))
        move.done_bytes = min((index + 1) * EXTENT_BYTES, move.size_bytes)
        if index + 1 == self._count:
            sha256 = self._sums[self._count]
            link.send(move.id, "end", body=sha256.digest())
            move.sha256, move.state = sha256.hexdigest(), status.CHECKING

    def _encode(self, index: int, held: bytes) -> bytes:
        content = self._image.read(index)
        sum_ = self._sums[index].copy()
        sum_.update(content)
        self._sums[index + 1] = sum_
        self._sums.pop(index - _SUMS_MAX if index > _SUMS_MAX else -1, None)
        return encode_extent(content, index, held, self._seen)
