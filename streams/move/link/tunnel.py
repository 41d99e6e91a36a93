"""A guest's messages as one compressed stream that outlives sessions.

The target carries out each message once, in order, and replies to it. The source keeps a message
until it has the reply, and the target a reply until the source says that it has come. A session
begins with `attach`, after which both repeat what they keep. So neither QEMU sees a cut, and all
messages share one compression history.
"""

import asyncio
import contextlib
import sys
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Final

from connectors.timing import first_of
from schemas.errors import MoveError, UnexpectedMessageError
from schemas.registry import Record
from streams.move.host.tasks import in_thread
from streams.move.link.session import (
    DISK_SILENT_S,
    SILENT_S,
    Answer,
    Conversation,
    LinkBrokeError,
    MoveLink,
    SilentError,
)
from streams.move.model.messages import MESSAGE_BYTES_MAX, Message, Verb
from streams.move.model.window import Window
from streams.move.status import MoveStatus

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

OUTAGE_S: Final = 600
PENDING_BYTES_MAX: Final = 32 << 20  # before compression
_PENDING_MAX: Final = 4_096
_OVERFLOW_BYTES_MAX: Final = 96 << 20  # also what the mirror jobs of four disks have in flight
_OVERFLOW_AFTER_S: Final = 1.0
_SAMPLE_SILENT_S: Final = 20.0
_INLINE_BYTES_MAX: Final = 32 << 10  # for less, a thread costs more than the compression
_HISTORY_LOG: Final = 26  # a page that was sent within these 64 MiB costs only its changes
_COMPRESSION: Final[dict[int, int]] = {
    zstd.CompressionParameter.compression_level: 1,  # 3 saves little more, for twice the CPU time
    zstd.CompressionParameter.window_log: _HISTORY_LOG,
    zstd.CompressionParameter.enable_long_distance_matching: 1,
}


@dataclass
class _Pending:
    body: bytes
    work_bytes: int
    timeout_s: float
    reply: asyncio.Future[bytes]
    sent_s: float
    confirmed_before_bytes: int


def _silent_s(verb: Verb) -> float:
    if verb is Verb.SAMPLE:
        return _SAMPLE_SILENT_S
    return SILENT_S if verb in (Verb.MEMORY, Verb.END) else DISK_SILENT_S


class Tunnel:
    """The source's end. `run` raises its errors; the other methods only wait."""

    def __init__(self, move: MoveStatus) -> None:
        self.window = Window()
        self._move = move
        self._compressor = zstd.ZstdCompressor(options=_COMPRESSION)
        self._target: Conversation | None = None
        self._turn = asyncio.Lock()
        self._changed = asyncio.Event()
        self._pending: deque[_Pending] = deque()
        self._pending_bytes = 0
        self._work_bytes = 0
        self._overflow: asyncio.Future[None] = asyncio.Future()
        self._confirmed = 0
        self._confirmed_bytes = 0

    async def send(self, message: Message) -> asyncio.Future[bytes]:
        """Queue a message once there is room, and return its future reply."""
        # Memory beyond the window would only add to the pause.
        while message.verb is Verb.MEMORY and self._overflow.done() and self._is_window_full():
            self._changed.clear()
            await self._changed.wait()
        async with self._turn:
            compress = partial(
                self._compressor.compress, message.pack(), zstd.ZstdCompressor.FLUSH_BLOCK
            )
            is_small = len(message.body) <= _INLINE_BYTES_MAX
            body = compress() if is_small else await in_thread(compress)
            while self._is_full():
                self._changed.clear()
                await self._changed.wait()
            pending = _Pending(
                body=body,
                work_bytes=message.length if message.verb is Verb.PATCH else len(message.body),
                timeout_s=_silent_s(message.verb),
                reply=asyncio.Future(),
                sent_s=time.monotonic(),
                confirmed_before_bytes=self._confirmed_bytes,
            )
            self._transmit(self._confirmed + len(self._pending), pending)
            self._pending.append(pending)
            self._pending_bytes += len(body)
            self._work_bytes += pending.work_bytes
        return pending.reply

    async def ask(self, message: Message) -> bytes:
        """Return the reply to a message. All earlier ones have then been carried out."""
        reply = await self.send(message)
        return await reply

    async def unless_overflowing(self, reply: asyncio.Future[bytes]) -> bytes | None:
        """Wait for a reply that the caller can do without."""
        if not reply.done():
            await first_of(reply, self._overflow)
        return reply.result() if reply.done() else None

    @contextlib.contextmanager
    def overflowing_if_slow(self) -> Iterator[None]:
        """Take messages beyond the window, from a second into this block until its end."""

        def overflow() -> None:
            self._overflow.set_result(None)
            self._changed.set()

        timer = asyncio.get_running_loop().call_later(_OVERFLOW_AFTER_S, overflow)
        try:
            yield
        finally:
            timer.cancel()
            if self._overflow.done():
                self._overflow = asyncio.Future()

    async def run(self, link: MoveLink, reconnect: Callable[[], Awaitable[MoveLink]]) -> None:
        """Carry the messages until cancelled, or raise `MoveError`."""
        while True:
            with (
                contextlib.closing(Conversation(link, self._move.id)) as target,
                contextlib.suppress(LinkBrokeError),
            ):
                await self._carry(target)
            self._target = None
            try:
                link = await asyncio.wait_for(reconnect(), OUTAGE_S)
            except TimeoutError as error:
                raise MoveError(f"the link was down for {OUTAGE_S:g} s") from error

    def _is_full(self) -> bool:
        if len(self._pending) >= _PENDING_MAX:
            return True
        if self._overflow.done():
            return self._work_bytes >= _OVERFLOW_BYTES_MAX
        return self._is_window_full()

    def _is_window_full(self) -> bool:
        return (
            self._pending_bytes >= self.window.size_bytes or self._work_bytes >= PENDING_BYTES_MAX
        )

    def _transmit(self, index: int, pending: _Pending) -> None:
        if self._target is not None:
            self._move.sent_bytes += self._target.send(
                "message", index=index, size_bytes=self._confirmed, body=pending.body
            )

    async def _carry(self, target: Conversation) -> None:
        self._target = target
        target.send("attach", path=self._move.order.destination, size_bytes=self._confirmed)
        for index, pending in enumerate(self._pending, self._confirmed):
            pending.sent_s = time.monotonic()
            pending.confirmed_before_bytes = self._confirmed_bytes
            self._transmit(index, pending)
        while True:
            awaited = self._pending[0] if self._pending else None
            try:
                self._confirm(await target.answer(awaited.timeout_s if awaited else 1))
            except SilentError:
                if awaited is not None:
                    raise

    def _confirm(self, answer: Record) -> None:
        if answer["index"] != self._confirmed or not self._pending:
            raise MoveError(f"reply {answer['index']} came, not {self._confirmed}")
        pending = self._pending.popleft()
        self._confirmed += 1
        self._confirmed_bytes += len(pending.body)
        self._pending_bytes -= len(pending.body)
        self._work_bytes -= pending.work_bytes
        delivered_bytes = self._confirmed_bytes - pending.confirmed_before_bytes
        self.window.observe(delivered_bytes, time.monotonic() - pending.sent_s)
        if not pending.reply.cancelled():
            pending.reply.set_result(answer["held"])
        self._changed.set()


class TunnelExit:
    """The target's end.

    Attributes:
        answer: Of the session that attached last.
    """

    def __init__(self, answer: Answer) -> None:
        self.answer = answer
        options: dict[int, int] = {zstd.DecompressionParameter.window_log_max: _HISTORY_LOG}
        self._decompressor = zstd.ZstdDecompressor(options=options)
        self._bodies: asyncio.Queue[bytes] = asyncio.Queue()
        self._queued_bytes = 0
        self._received = 0
        self._replies: deque[bytes] = deque()
        self._first_reply = 0

    def attach(self, unit: Record, answer: Answer) -> None:
        """Continue in another session."""
        self.answer = answer
        self._drop_replies(unit["size_bytes"])
        for index, reply in enumerate(self._replies, self._first_reply):
            answer(index=index, held=reply)

    def put(self, unit: Record) -> None:
        """Take a `message`. Raises `ProtocolError` if the source is too far ahead."""
        self._drop_replies(unit["size_bytes"])
        index = unit["index"]
        is_ahead = index > min(self._received, self._first_reply + _PENDING_MAX)
        if is_ahead or self._queued_bytes > _OVERFLOW_BYTES_MAX + PENDING_BYTES_MAX:
            raise UnexpectedMessageError(f"message {index} of a guest is beyond its window")
        if index == self._received:
            self._received += 1
            self._queued_bytes += len(unit["body"])
            self._bodies.put_nowait(unit["body"])

    async def get(self) -> Message:
        """Return the next message, which needs a `reply`."""
        body = await self._bodies.get()
        self._queued_bytes -= len(body)
        try:
            packed = self._decompressor.decompress(body, MESSAGE_BYTES_MAX)
        except (zstd.ZstdError, EOFError) as error:
            raise MoveError(f"the source sent no valid message: {error}") from error
        return Message.unpack(packed)

    def reply(self, body: bytes) -> None:
        """Confirm the last message."""
        self.answer(index=self._first_reply + len(self._replies), held=body)
        self._replies.append(body)

    def _drop_replies(self, before: int) -> None:
        while self._replies and self._first_reply < before:
            self._replies.popleft()
            self._first_reply += 1
