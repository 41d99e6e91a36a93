"""Our own link, as nodes run it, with as many bytes as it takes.

    python -m benchmarks.link.ours receive HOST STREAMS
    python -m benchmarks.link.ours send HOST PORT STREAMS CONTROL

The bytes take the way of images that move, whose units are neither encoded nor logged. With 0
streams the link finds their number itself.
"""

import asyncio
import os
import time
from collections.abc import Callable
from typing import Any, Final

from benchmarks.link.node_ends import node_region, run_end, taking_region
from benchmarks.link.raw import counters
from benchmarks.link.worker import answer_marks
from dwcp.config.region import LinkConfig
from streams.links.io.outbound_settings import LinkSession
from streams.links.io.stream_count import LinkSteering, Steered
from tests.harness.links import shipping
from transport.aio.options import SocketOptions
from transport.aio.stream_pool import StreamSettings
from transport.amst.stream_count import StreamLimits
from transport.amst.traffic import Traffic
from transport.frame import UNIT_FRAME_BYTES_MAX
from transport.session.events import LinkSettings

LINK: Final = LinkConfig()
SETTINGS: Final = LinkSettings(heartbeat_ms=LINK.heartbeat_ms, silence_ms=20_000)
AHEAD_BYTES: Final = 16 << 20  # so that no data stream ever starves
LOOK_S: Final = 0.002


class Load:
    """Stands where a node moves images: fills a session, and counts what comes.

    Attributes:
        received_bytes: Of all sessions.
    """

    def __init__(self) -> None:
        self.received_bytes = 0
        self._submit: Callable[[memoryview], None]

    def open_link(self, _peer: str, _node: str, submit: Callable[[memoryview], None]) -> "Load":
        """Learn how units are queued."""
        self._submit = submit
        return self

    def close_link(self, _peer: str, _link: "Load") -> None:
        """The session has ended."""

    def receive(self, _answer: Callable[[Any], None]) -> "Load":
        """Return who takes in what a session brings."""
        return self

    def on_unit(self, unit: bytes) -> None:
        """Count what came."""
        self.received_bytes += len(unit)

    def close(self) -> None:
        """The session has ended."""

    async def fill(self, session: LinkSession) -> None:
        """Keep enough waiting; a unit is one frame."""
        scheduler, content = session.keeper.streams.scheduler, os.urandom(UNIT_FRAME_BYTES_MAX)
        while True:
            while scheduler.queue_bytes[Traffic.BULK] < AHEAD_BYTES:
                self._submit(memoryview(content)[: scheduler.frame_size.payload_bytes])
            await asyncio.sleep(LOOK_S)


async def receive(host: str, _streams: str) -> None:
    """Take units until the parent ends."""
    region, port = taking_region(host)
    region.mover = load = Load()  # type: ignore[assignment] # it has the methods that links call
    async with region.listening(SETTINGS):
        answer_marks({"port": port}, lambda: {"bytes": load.received_bytes})
        await asyncio.Event().wait()


async def send(host: str, port: str, streams: str, control: str = "") -> None:
    """Send until the parent ends."""
    region, load, began_s = node_region("a"), Load(), time.monotonic()
    steering = LinkSteering(Steered("a", "a-1", "b", region.log, StreamLimits(most=16)))
    options = SocketOptions(congestion_control=(control,) if control else ())
    sessions: list[LinkSession] = []

    async def steer(session: LinkSession) -> None:
        sessions.append(session)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(load.fill(session))
            if not int(streams):
                tasks.create_task(steering.run(session))

    def snapshot() -> dict[str, Any]:
        open_streams = list(sessions[-1].keeper.streams.streams.values())
        own = counters([one.connection for one in open_streams])
        if changes := steering.counting.decisions:
            own["settled_s"] = round(changes[-1].at_ns / 1e9 - began_s, 1)
            own["decisions"] = [f"{one.before}-{one.after}" for one in changes]
        return own

    wanted = StreamSettings(count=max(1, int(streams)), options=options)
    async with shipping(
        region, "b", f"{host}:{port}", settings=SETTINGS, streams=wanted, steer=steer, mover=load
    ):
        answer_marks({}, snapshot)
        await asyncio.Event().wait()


if __name__ == "__main__":
    run_end(receive, send)
