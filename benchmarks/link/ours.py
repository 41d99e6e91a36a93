"""Our own link, as nodes run it, with as many bytes as it takes.

    python -m benchmarks.link.ours receive HOST STREAMS
    python -m benchmarks.link.ours send HOST PORT STREAMS CONTROL

The bytes take the way of images that move, whose units are neither encoded nor logged. With 0
streams the link finds their number itself.
"""

import asyncio
import os
import time
from typing import Any, Final

from benchmarks.link.encryption import CLUSTER, link_tls
from benchmarks.link.raw import counters
from benchmarks.link.worker import answer_marks, run_end
from connectors.embedded.host import free_port
from connectors.log import TopicSpec
from connectors.memory import MemoryCluster, MemoryLog
from dwcp.config.region import LinkConfig
from streams import topics
from streams.links.channel import Channel, OutboundPort
from streams.links.io.dialler import run_sender
from streams.links.io.inbound_settings import InboundSettings
from streams.links.io.listener import LinkListener
from streams.links.io.outbound_settings import LinkSession, OutboundSettings
from streams.links.io.stream_count import LinkSteering, Steered
from streams.links.status import SenderStatus
from transport.aio.options import SocketOptions
from transport.aio.stream_pool import StreamSettings
from transport.amst.stream_count import StreamLimits
from transport.amst.traffic import Traffic
from transport.frame import UNIT_FRAME_BYTES_MAX
from transport.session.control import MOVE_FLOW
from transport.session.events import Identity, LinkSettings

LINK: Final = LinkConfig()
SETTINGS: Final = LinkSettings(heartbeat_ms=LINK.heartbeat_ms, silence_ms=20_000)
AHEAD_BYTES: Final = 16 << 20  # so that no data stream ever starves
LOOK_S: Final = 0.002


class Load(Channel):
    """Stands where a node moves images: fills a session, and counts what comes.

    Attributes:
        received_bytes: Of all sessions.
    """

    flows = (MOVE_FLOW,)
    received_bytes = 0
    _port: OutboundPort

    def sending(self, port: OutboundPort) -> Channel:
        """Return the channel of a new session."""
        self._port = port
        return self

    def on_unit(self, _flow: int, payload: bytes) -> None:
        """See `Channel`."""
        self.received_bytes += len(payload)

    async def fill(self, session: LinkSession) -> None:
        """Keep enough waiting; a unit is one frame."""
        scheduler = session.keeper.streams.scheduler
        content: Any = memoryview(os.urandom(UNIT_FRAME_BYTES_MAX))  # its slices copy nothing
        while True:
            while scheduler.queue_bytes[Traffic.BULK] < AHEAD_BYTES:
                unit = content[: scheduler.frame_size.payload_bytes]
                self._port.submit(MOVE_FLOW, Traffic.BULK, unit)
            await asyncio.sleep(LOOK_S)


def _identity(region: str) -> Identity:
    others = frozenset({"a", "b"} - {region})
    return Identity(CLUSTER, region, f"{region}-1", "", 1, partitions=(), listed=others)


async def receive(host: str, _streams: str) -> None:
    """Take units until the parent ends."""
    load, port = Load(), free_port()
    inbound = InboundSettings(lambda: _identity("b"), SETTINGS, [lambda _: load], link_tls("b"))
    listener = LinkListener(inbound)
    await listener.start(f"{host}:{port}")
    answer_marks({"port": port}, lambda: {"bytes": load.received_bytes})
    await asyncio.Event().wait()


async def send(host: str, port: str, streams: str, control: str = "") -> None:
    """Send until the parent ends."""
    load, began_s = Load(), time.monotonic()
    samples = MemoryLog(MemoryCluster(lambda: 0))
    await samples.create_topics([TopicSpec(topics.LINKS, 1)])
    steering = LinkSteering(Steered("a", "a-1", "b", samples, StreamLimits(most=16)))
    options = SocketOptions(congestion_control=(control,) if control else ())
    sessions: list[LinkSession] = []

    async def steer(session: LinkSession) -> None:
        sessions.append(session)
        if len(sessions) == 1:  # an earlier mark would have nothing to count
            answer_marks({}, snapshot)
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

    outbound = OutboundSettings(
        lambda: _identity("a"),
        SETTINGS,
        [load.sending],
        SenderStatus("b", f"{host}:{port}"),
        link_tls("a"),
        StreamSettings(count=max(1, int(streams)), options=options),
        steer=steer,
    )
    await run_sender(outbound)


if __name__ == "__main__":
    run_end(receive, send)
