"""The network between regions: delay, chunks, stalls, cuts and resets, but no byte out of order.

A connection is two pipes. Each keeps its bytes in order, as TCP does; different connections
overtake each other. What a cut or a stall holds back arrives after it, as TCP would send it again.
The product has its ends as sockets, within `on_loopback`.
"""

import asyncio
import contextlib
import contextvars
import enum
import itertools
import select
import socket
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from random import Random
from typing import Any, Final, Self
from unittest.mock import patch

from tests.harness.virtual_time import VirtualCondition, VirtualTimeLoop, sleep
from transport.aio import callers

PORT: Final = 1


class Mark(enum.Enum):
    """What travels beside bytes."""

    OPEN = enum.auto()
    OPENED = enum.auto()
    CLOSED = enum.auto()


Piece = bytes | Mark


@dataclass(slots=True)
class Path:
    """The way from one region to another.

    Attributes:
        delay_ms_min: Least one-way delay.
        delay_ms_mean: Mean of what comes on top, exponential.
        jitter_ms: More on top, uniform.
        is_cut: Nothing arrives.
        split_share: How often what is written at once arrives in several chunks.
    """

    delay_ms_min: float = 5.0
    delay_ms_mean: float = 2.0
    jitter_ms: float = 1.0
    is_cut: bool = False
    split_share: float = 0.4


class Pipe:
    """One direction of one connection."""

    def __init__(
        self, loop: VirtualTimeLoop, dice: Random, path: Path, arrive: Callable[[Piece], None]
    ) -> None:
        self._loop = loop
        self._dice = dice
        self.path = path
        self._arrive = arrive
        self._pieces: deque[tuple[float, Piece]] = deque()
        self._last_s = 0.0
        self._stalled_until_s = 0.0
        self._is_planned = False

    def send(self, piece: Piece) -> None:
        """Put bytes or a mark on the way."""
        for part in self._split(piece):
            path = self.path
            delay_ms = path.delay_ms_min + self._dice.random() * path.jitter_ms
            delay_ms += self._dice.expovariate(1 / path.delay_ms_mean)
            self._last_s = max(self._last_s, self._loop.time() + delay_ms / 1_000)
            self._pieces.append((self._last_s, part))
        self._plan()

    def stall(self, duration_ms: float) -> None:
        """Let nothing arrive for a while."""
        self._stalled_until_s = self._loop.time() + duration_ms / 1_000

    def resume(self) -> None:
        """Go on after a cut."""
        self._plan()

    def lose_tail(self) -> None:
        """Lose a random part of what is under way, from its end, perhaps half a chunk."""
        kept = self._dice.randint(0, len(self._pieces))
        while len(self._pieces) > kept:
            self._pieces.pop()
        if self._pieces and isinstance(piece := self._pieces[-1][1], bytes):
            size = self._dice.randint(1, len(piece))
            self._pieces[-1] = (self._pieces[-1][0], piece[:size])

    def _split(self, piece: Piece) -> list[Piece]:
        if not isinstance(piece, bytes) or self._dice.random() >= self.path.split_share:
            return [piece]
        size = len(piece)
        cuts = sorted(self._dice.randrange(size + 1) for _ in range(self._dice.randint(1, 3)))
        edges = zip([0, *cuts], [*cuts, size], strict=True)
        return [piece[start:end] for start, end in edges if start < end]

    def _plan(self) -> None:
        if self._pieces and not self._is_planned:
            self._is_planned = True
            due_s = max(self._pieces[0][0], self._stalled_until_s)
            # In a context of its own: packets travel on while their sender is paused.
            self._loop.call_at(due_s, self._due, context=contextvars.Context())

    def _due(self) -> None:
        self._is_planned = False
        if self.path.is_cut:
            return  # `resume` plans it again
        if self._loop.time() >= self._stalled_until_s:
            while self._pieces and self._pieces[0][0] <= self._loop.time():
                self._arrive(self._pieces.popleft()[1])
        self._plan()


class VirtualSocket:
    """Stands in for `socket.socket`, as far as links use it: one end of a connection, or a door.

    Attributes:
        region: Whose it is.
        out: What it sends; None unless it is connected.
        is_ended: Nothing more will come.
        opened: Done when the other end has accepted what we dialled.
        knocking: Connections that wait to be accepted.
    """

    def __init__(self, *_: object) -> None:
        self._network = self._find_network()
        self._descriptor = self._network.add(self)
        self.region = ""
        self.out: Pipe | None = None
        self.is_ended = False
        self.opened: asyncio.Future[None] | None = None
        self.knocking: list[VirtualSocket] = []
        self.on_readable: Callable[[], Any] | None = None
        self._inbox = bytearray()
        self._changed = VirtualCondition()
        self._is_blocking = True
        self._is_shut = False

    def _find_network(self) -> "Network":
        raise NotImplementedError

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def fileno(self) -> int:
        return self._descriptor

    def setblocking(self, is_blocking: bool) -> None:  # noqa: FBT001 - the socket module's signature
        self._is_blocking = is_blocking

    def setsockopt(self, *_: object) -> None:
        """Take any option."""

    def getsockopt(self, *_: object) -> bytes:
        raise OSError("the simulation has no options to tell")

    def bind(self, address: tuple[str, int]) -> None:
        self.region = address[0]

    def listen(self, _: int) -> None:
        self._network.doors[self.region] = self

    def knock(self, connection: "VirtualSocket") -> None:
        """Queue a connection for `accept`."""
        self.knocking.append(connection)
        self._tell()

    def accept(self) -> tuple["VirtualSocket", tuple[str, int]]:
        if not self.knocking:
            raise BlockingIOError
        connection = self.knocking.pop(0)
        return connection, (connection.region, PORT)

    def recv(self, size: int) -> bytes:
        self._wait()
        data = bytes(self._inbox[:size])
        del self._inbox[:size]
        return data

    def recv_into(self, room: memoryview, count: int = 0, flags: int = 0) -> int:
        wanted, size = count or len(room), 0
        while size < wanted and (data := self.recv(wanted - size)):
            room[size : size + len(data)] = data
            size += len(data)
            if not flags & socket.MSG_WAITALL:
                break
        return size

    def send(self, data: bytes | memoryview) -> int:
        if self.out is None or self._is_shut:
            raise BrokenPipeError("the connection is shut")
        self.out.send(bytes(data))
        return len(data)

    def sendall(self, data: bytes | memoryview) -> None:
        """Send, and wait: the kernel takes bytes at its own pace, and connections differ."""
        self.send(data)
        if self._is_blocking:  # asyncio's are not, and it uses `sendmsg` from Python 3.12 on
            sleep(self._network.send_delay_s())

    def sendmsg(self, buffers: tuple[bytes, ...]) -> int:
        data = b"".join(buffers)
        self.sendall(data)
        return len(data)

    def shutdown(self, how: int) -> None:
        if self.out is None:
            raise OSError("not connected")
        if not self._is_shut:
            self._is_shut = True
            self.out.send(Mark.CLOSED)
        if how == socket.SHUT_RDWR:
            self._end()

    def close(self) -> None:
        if self.out is not None:
            self.shutdown(socket.SHUT_RDWR)
        self._network.remove(self)
        self._descriptor = -1

    def reset(self) -> None:
        """End at once: of what is under way only some arrives, perhaps half a frame."""
        if self.out is not None and not self._is_shut:
            self.out.lose_tail()
            self.shutdown(socket.SHUT_RDWR)

    def stall(self, duration_ms: float) -> None:
        """Let nothing that we send arrive for a while."""
        if self.out is not None:
            self.out.stall(duration_ms)

    def arrive(self, piece: Piece) -> None:
        """Take what the other end sent."""
        if self.opened is not None and not self.opened.done():
            if piece is Mark.CLOSED:
                self.opened.set_exception(ConnectionRefusedError("nobody listens there"))
            else:
                self.opened.set_result(None)
        if piece is Mark.CLOSED:
            self._end()
        elif isinstance(piece, bytes) and not self.is_ended:
            self._inbox += piece
            self._tell()

    @property
    def is_readable(self) -> bool:
        """Whether there are bytes, connections to accept, or the end."""
        return bool(self._inbox or self.knocking) or self.is_ended

    def _wait(self) -> None:
        while not self.is_readable:
            if not self._is_blocking:
                raise BlockingIOError
            self._changed.wait()

    def _end(self) -> None:
        self.is_ended = True
        self._tell()

    def _tell(self) -> None:
        self._changed.notify_all()
        if self.on_readable is not None:
            self.on_readable()


class Network:
    """All paths and connections.

    Args:
        loop: The clock.
        dice: Randomness of the network alone.

    Attributes:
        doors: Who listens, by region.
        connections: Both ends of each that was dialled.
        send_delay_s: How long a kernel takes to take a frame.
    """

    def __init__(self, loop: VirtualTimeLoop, dice: Random) -> None:
        self._loop = loop
        self._dice = dice
        self._numbers = itertools.count(1)
        self.sockets: dict[int, VirtualSocket] = {}
        self.doors: dict[str, VirtualSocket] = {}
        self.connections: list[tuple[VirtualSocket, VirtualSocket]] = []
        self.send_delay_s: Callable[[], float] = lambda: 0.0

    def add(self, one: VirtualSocket) -> int:
        """Give a socket its descriptor."""
        number = next(self._numbers)
        self.sockets[number] = one
        return number

    def remove(self, one: VirtualSocket) -> None:
        """Forget a socket that is closed."""
        self.sockets.pop(one.fileno(), None)
        if self.doors.get(one.region) is one:
            del self.doors[one.region]

    def reseed(self, seed: int) -> None:
        self._dice.seed(seed)

    def path_between(self, source: Any, target: Any) -> Path:
        raise NotImplementedError

    def dial(self, near: VirtualSocket, source: str, target: str) -> None:
        """Begin a connection; `near.opened` tells what comes of it."""
        far = type(near)()
        near.region, far.region = source, target
        near.opened = self._loop.create_future()
        is_open = False

        def knock(piece: Piece) -> None:
            nonlocal is_open
            if is_open:
                far.arrive(piece)
            elif piece is not Mark.OPEN:  # a reset has lost that mark, so nobody will close it
                far.arrive(piece)
                self.remove(far)
            elif target in self.doors:
                is_open = True
                answer.send(Mark.OPENED)
                self.doors[target].knock(far)
            else:
                far.close()

        near.out = Pipe(self._loop, self._dice, self.path_between(source, target), knock)
        way_back = self.path_between(target, source)
        far.out = answer = Pipe(self._loop, self._dice, way_back, near.arrive)
        near.out.send(Mark.OPEN)
        self.connections.append((near, far))

    def reopen(self, path: Path) -> None:
        path.is_cut = False
        for one in [one for pair in self.connections for one in pair]:
            if one.out is not None and one.out.path is path:
                one.out.resume()

    def break_connection(self, pair: tuple[VirtualSocket, VirtualSocket]) -> None:
        """Reset a connection, perhaps inside a frame: both ends learn of it by themselves."""
        for one in pair:
            if one.out is not None:
                one.out.lose_tail()
                one.out.send(Mark.CLOSED)


@contextlib.contextmanager
def virtual_sockets(kind: type[VirtualSocket]) -> Iterator[None]:
    """Let all code have sockets of the running loop's network."""

    class Poll:
        """Stands in for `select.poll`, which asks whether the other end has closed."""

        def register(self, one: VirtualSocket, _: int) -> None:
            self.found = [(one.fileno(), select.POLLIN)] if one.is_ended else []

        def poll(self, _: int) -> list[tuple[int, int]]:
            return self.found

    with (
        patch("socket.socket", kind),
        patch("select.poll", Poll),
        patch.multiple(callers, tells_callers=lambda: True, _caller_uid=lambda _: 0),
    ):
        yield
