"""Keeps a session's data streams: dials, attaches, spreads them over paths, replaces the dead."""

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

import structlog

from schemas.errors import LinkClosedError, LinkError, OtherNodeError, PeerRefusedError
from transport.aio.connection import ask, dial
from transport.aio.node_finder import FULL_SEARCH_EVERY_S, PeerAddress
from transport.aio.options import SocketOptions, expected_control
from transport.aio.sending import SendStream, SendStreams
from transport.aio.tls import LinkTls
from transport.aio.wire import Wire
from transport.amst.limits import SchedulerLimits
from transport.amst.path_choice import OwnRoundTrip
from transport.amst.spread import Dial, Retire, next_step
from transport.session.handshake import UNKNOWN_SESSION, check_attached

log = structlog.get_logger(__name__)

STREAMS_MAX: Final = 16
ACCEPTED_STREAMS_MAX: Final = 2 * STREAMS_MAX  # by a receiver: as many again may be retiring
BACKOFF_S: Final = (0.1, 0.2, 0.4, 0.8)


@dataclass(frozen=True, slots=True)
class StreamSettings:
    """What a node wants of its data streams.

    Attributes:
        count: How many a session begins with; `StreamPool.set_data_streams` changes it.
        connect_ms: From dialling to the answer.
        drain_ms: What is under way when a session ends in order is waited for so long.
        limits: Sizes and times of the scheduler.
        options: What is asked of the kernel.
    """

    count: int = 1
    connect_ms: int = 5_000
    drain_ms: int = 2_000
    limits: SchedulerLimits = field(default_factory=SchedulerLimits)
    options: SocketOptions = field(default_factory=SocketOptions)


@dataclass(frozen=True, slots=True)
class Target:
    """Whose session it is: the region, how it is encrypted, what ATTACH n is, who finds a node."""

    region: str
    tls: LinkTls | None
    attach: Callable[[int], bytes]
    finder: Callable[[str], PeerAddress]


class StreamPool:
    """The data streams of one session, for whoever steers them.

    Args:
        streams: The streams.
        target: Whose session it is.
        settings: What the node wants.
        path: First address of the peer's node.

    Attributes:
        streams: Sockets, counters, queues, pacing and shares.
        target_count: How many streams there should be.
        paths: Addresses of the peer's node; they may also lead to its siblings.
        node_id: Of that node; empty if it has none.
        round_trip: Of the first path, which the control connection takes.
    """

    def __init__(
        self, streams: SendStreams, target: Target, settings: StreamSettings, path: str
    ) -> None:
        self.streams = streams
        self.streams.best_path = path
        self.round_trip = OwnRoundTrip()
        self.paths = [path]
        self.node_id = ""
        self.target_count = settings.count
        self._target = target
        self._settings = settings
        self._down: dict[str, tuple[int, float]] = {}  # path: failures, dial again at
        self._dialling: set[str] = set()
        self._number = 0
        self._lost_count = 0
        self._changed = asyncio.Event()

    @property
    def congestion_control(self) -> str:
        """Who steers the streams, as this machine has it; empty where it does not say."""
        return expected_control(self._settings.options)

    @property
    def options(self) -> SocketOptions:
        """What the streams ask of the kernel."""
        return self._settings.options

    @property
    def serving_paths(self) -> list[str]:
        """The addresses that have a stream."""
        return [path for path, numbers in self._serving().items() if numbers]

    def set_data_streams(self, count: int) -> None:
        """Change how many there are; surplus ones end when all that they hold is reported."""
        assert 1 <= count <= STREAMS_MAX, f"{count} data streams, 1 to {STREAMS_MAX} may be"
        if count != self.target_count:
            log.info("streams.target", peer=self._target.region, count=count)
        self.target_count = count
        self._changed.set()

    def reconsider(self) -> None:
        """Look again which streams are missing, because others are doubted or trusted again."""
        self._changed.set()

    def on_stream_end(self, stream: SendStream) -> None:
        """Replace a stream that died; for `SendStreams`."""
        self._lost_count += stream.has_stalled
        if not stream.is_retiring:
            log.info("stream.lost", peer=self._target.region, path=stream.path, error=stream.error)
            soon_s = self._now_s() + BACKOFF_S[-1]
            for path, (failures, until_s) in self._down.items():
                self._down[path] = (failures, min(until_s, soon_s))
        self._changed.set()

    async def join(self, path: str) -> bool:
        """Attach a stream by another address; False when another node answers there.

        Raises:
            LinkError: Nobody does.
        """
        try:
            await self._attach(path)
        except OtherNodeError:
            return False
        except PeerRefusedError as error:
            if error.reason_code == UNKNOWN_SESSION:
                return False
            raise
        if path not in self.paths:
            self.paths.append(path)
            log.info("path.joined", peer=self._target.region, path=path, paths=len(self.paths))
        self._changed.set()
        return True

    async def run(self) -> None:
        """Keep the streams until the session ends; never returns.

        Raises:
            LinkClosedError: The peer does not know the session any more, or no stream reaches it.
        """
        async with asyncio.TaskGroup() as tasks:
            while True:
                self._changed.clear()
                step = next_step(self._serving(), self._resting(), self._wanted_count())
                match step:
                    case Dial(path=path):
                        self._dialling.add(path)
                        tasks.create_task(self._dial(path))
                    case Retire(stream=number):
                        self.streams.retire(number)
                    case None:
                        await self._wait()

    async def _dial(self, path: str) -> None:
        """Attach a path's missing streams at once, because each takes three round trips."""
        missing = self._wanted_count() - sum(map(len, self._serving().values()))
        count = 1 if path in self._down else max(1, missing // len(self.paths))
        try:
            async with asyncio.TaskGroup() as tasks:
                for _ in range(count):
                    tasks.create_task(self._try(path))
        finally:
            self._dialling.discard(path)
            self._changed.set()

    async def _try(self, path: str) -> None:
        """Attach one stream; a path that cannot be reached holds no other up."""
        try:
            await self._attach(path)
        except PeerRefusedError as error:
            raise LinkClosedError(f"the peer ended the session: {error}") from error
        except LinkError as error:
            # The peer still counts the streams whose end a proxy has dropped too.
            is_full = self._lost_count + len(self.streams.streams) >= ACCEPTED_STREAMS_MAX
            if is_full and path == self.paths[0] and path in self._down:
                raise LinkClosedError(f"the node takes no more data streams: {error}") from error
            failures = self._down.get(path, (0, 0.0))[0]
            pause_s = BACKOFF_S[min(failures, len(BACKOFF_S) - 1)]
            if isinstance(error, OtherNodeError):  # the balancer has taken the node out
                if self.serving_paths:
                    pause_s = FULL_SEARCH_EVERY_S
                elif failures:
                    raise LinkClosedError(f"no data stream reaches the node: {error}") from error
            self._down[path] = (failures + 1, self._now_s() + pause_s)
            if not failures:
                log.warning("path.down", peer=self._target.region, path=path, error=str(error))
        else:
            self._down.pop(path, None)

    async def _attach(self, path: str) -> None:
        self._number += 1
        number = self._number
        wire, rtt_s = await self.connect(path, number)
        if path == self.paths[0]:  # before a backlog can delay the first heartbeats
            self.round_trip.observe(rtt_s, is_loaded=True)
        self.streams.add(number, wire.detach(), path)

    async def connect(self, path: str, number: int) -> tuple[Wire, float]:
        """Attach a connection; return it and the round trip of its ATTACH, or raise `LinkError`."""
        if not self.node_id:
            return await self._connect_blindly(path, number)
        finder = self._target.finder(path)
        if not finder.is_balanced:  # asking first costs a round trip
            with contextlib.suppress(OtherNodeError):
                return await self._connect_blindly(path, number)
        wire = await finder.connect(self.node_id)
        try:
            rtt_s = await self._send_attach(wire, number)
        except BaseException:
            wire.close()
            raise
        finder.is_balanced = True
        return wire, rtt_s

    async def _connect_blindly(self, path: str, number: int) -> tuple[Wire, float]:
        timeout_s = self._settings.connect_ms / 1_000
        wire = await dial(path, timeout_s, self._target.tls, self._target.region)
        try:
            return wire, await self._send_attach(wire, number)
        except BaseException as error:
            wire.close()
            if isinstance(error, PeerRefusedError) and error.reason_code == UNKNOWN_SESSION:
                raise OtherNodeError(f"no node at {path} knows the session") from error
            raise

    async def _send_attach(self, wire: Wire, number: int) -> float:
        sent_s = self._now_s()
        answer = await ask(wire, self._target.attach(number), self._settings.connect_ms / 1_000)
        check_attached(answer, number)
        return self._now_s() - sent_s

    async def _wait(self) -> None:
        """Wait for a change, or until a path that is down may be tried again."""
        now_s = self._now_s()
        rests = [until - now_s for _, until in self._down.values() if until > now_s]
        timeout_s = min(rests, default=None)
        try:
            async with asyncio.timeout(timeout_s):
                await self._changed.wait()
        except TimeoutError:
            return

    def _wanted_count(self) -> int:
        """While streams are doubted, one trusted stream on each path is enough to test them."""
        if self.streams.scheduler.doubt.doubted:
            return max(1, sum(map(len, self._serving().values())))
        return self.target_count

    def _serving(self) -> dict[str, list[int]]:
        serving: dict[str, list[int]] = {path: [] for path in self.paths}
        for number, stream in self.streams.streams.items():
            if not stream.is_retiring and number not in self.streams.scheduler.doubt.doubted:
                serving[stream.path].append(number)
        return serving

    def _resting(self) -> frozenset[str]:
        now_s = self._now_s()
        resting = {path for path, (_, until) in self._down.items() if until > now_s}
        return frozenset(resting | self._dialling)

    @staticmethod
    def _now_s() -> float:
        return asyncio.get_running_loop().time()
