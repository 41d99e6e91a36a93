"""Steers a link's data streams: a sample a second, a count for it, and both kept for who asks."""

import asyncio
import time
from collections import deque
from collections.abc import Callable
from dataclasses import asdict, dataclass, replace
from typing import Any, Final, Protocol

from connectors.log import Log, NewRecord
from connectors.retries import Retries
from schemas.registry import Record, encode_event
from streams import topics
from streams.links.status import SenderStatus
from transport.aio.cpu_watch import CpuWatch
from transport.aio.stream_pool import StreamPool
from transport.aio.tcp_info import read_tcp_info
from transport.amst.capacity import Capacity
from transport.amst.samples import SAMPLE_NS, LinkSample, LinkSampler, StreamReading
from transport.amst.stream_count import StreamCount, StreamLimits
from transport.amst.traffic import Traffic

SAMPLES_MAX: Final = 900  # a quarter of an hour
_MINUTE: Final = 60  # samples


class Steerable(Protocol):
    """A session whose data streams can be steered."""

    keeper: StreamPool
    status: SenderStatus

    def offer_baseline(self) -> None:
        """Send a waiting baseline, if the link has room."""


@dataclass(frozen=True, slots=True)
class Steered:
    """Whose link it is, and what is allowed.

    Attributes:
        region: Ours; `node` likewise, `peer` is the other region.
        log: Where samples are written.
        limits: Of the count of data streams.
        forecast: Returns the forecast for a peer, if there is one.
    """

    region: str
    node: str
    peer: str
    log: Log
    limits: StreamLimits
    forecast: Callable[[str], Capacity | None] = lambda _: None


class LinkSteering:
    """Steers the sessions of one link, one after the other; what it found outlives them.

    Args:
        steered: Whose link it is.
        every_ns: Time between samples.

    Attributes:
        samples: Last seconds, oldest first.
        counting: How many streams the link wants.
        node: Our name in the samples.
        peer_node: Who answered last.
    """

    def __init__(self, steered: Steered, every_ns: int = SAMPLE_NS) -> None:
        self._steered = steered
        self._every_ns = every_ns
        self.samples: deque[LinkSample] = deque(maxlen=SAMPLES_MAX)
        self.counting = StreamCount(steered.limits)
        self.node = steered.node
        self.peer_node = ""
        self._class_bytes = dict.fromkeys(Traffic, 0)
        self._limited: deque[bool] = deque(maxlen=_MINUTE)
        self._retries = Retries(
            "link.sample_lost", on=Exception, is_optional=True, peer=steered.peer
        )
        self._writing: asyncio.Future[None] | None = None

    async def run(self, session: Steerable) -> None:
        """Steer a session until it ends; ends by cancellation only."""
        now_ns = time.monotonic_ns()
        self.peer_node = session.status.node
        self._class_bytes = dict.fromkeys(Traffic, 0)
        control = session.status.control
        control.begin_session(self._steered.forecast(self._steered.peer))
        self.counting.begin(self._steered.limits, control.start_bytes_s, control.least_rtt_ms / 1e3)
        session.keeper.set_data_streams(self.counting.count)
        sampler = LinkSampler(now_ns)
        due_ns = now_ns
        while True:
            due_ns = max(due_ns + self._every_ns, time.monotonic_ns())
            cpu = CpuWatch()
            await asyncio.sleep((due_ns - time.monotonic_ns()) / 1e9)
            sample = self._sample(session, sampler)
            self.samples.append(sample)
            self._steer(session, sample, lacked_cpu=cpu.lacked_cpu())
            session.offer_baseline()
            # The forecast learns from exactly the seconds that the estimate counts.
            is_app_limited = not session.status.control.is_measuring
            class_bytes = self._sent_by_class(session)
            self._publish(sample, {"is_app_limited": is_app_limited, "class_bytes": class_bytes})

    def newest(self) -> dict[str, dict[str, Any]]:
        """Return the newest sample by peer, if there is one."""
        return {self._steered.peer: _sample_json(self.samples[-1])} if self.samples else {}

    def to_json(self) -> dict[str, Any]:
        """Return samples and decisions; their times are seconds of the monotonic clock."""
        return {
            "region": self._steered.region,
            "peer": self._steered.peer,
            "node": self.peer_node,
            "now_s": time.monotonic(),
            "streams_wanted": self.counting.count,
            "decisions": [
                asdict(one) | {"at_s": one.at_ns / 1e9} for one in self.counting.decisions
            ],
            "samples": [_sample_json(sample) for sample in self.samples],
        }

    def _steer(self, session: Steerable, sample: LinkSample, *, lacked_cpu: bool) -> None:
        status = session.status
        last = [*self.samples][-_MINUTE:]
        status.rate_bytes_s = max(one.goodput_bytes_per_s for one in last)
        status.repeated_share = sum(one.repeated_share for one in last) / len(last)
        forecast = self._steered.forecast(self._steered.peer)
        counters = session.keeper.streams.scheduler.counters
        in_flight_bytes = sum(map(counters.in_flight_bytes, Traffic))
        status.control.observe(
            sample, forecast, lacked_cpu=lacked_cpu, in_flight_bytes=in_flight_bytes
        )
        self._limited.append(sample.is_saturated)
        status.limited_share = sum(self._limited) / _MINUTE
        limits = self._steered.limits
        path_count = len(session.keeper.paths)  # each of them has a stream
        limits = replace(
            limits, least=max(limits.least, path_count), most=max(limits.most, path_count)
        )
        control = status.control
        count = self.counting.observe(sample, limits, control.capacity, control.start_bytes_s)
        if count != session.keeper.target_count:
            session.keeper.set_data_streams(count)

    def _sample(self, session: Steerable, sampler: LinkSampler) -> LinkSample:
        streams = session.keeper.streams
        readings = {
            number: reading
            for number, stream in streams.streams.items()
            if (reading := read_tcp_info(stream.connection)) is not None
        }
        # Where the kernel does not tell, at least the goodput is known: what the peer reported.
        reported = sum(streams.scheduler.counters.reported.values())
        paced_bytes = sum(stream.paced_bytes for stream in streams.streams.values())
        return sampler.sample(
            time.monotonic_ns(),
            readings or {0: StreamReading(acked_bytes=reported)},
            stream_count=sum(not one.is_retiring for one in streams.streams.values()),
            starved_ns=streams.take_starved_ns(),
            queue_bytes=sum(streams.scheduler.queue_bytes.values()) + paced_bytes,
        )

    def _sent_by_class(self, session: Steerable) -> dict[str, int]:
        now = dict(session.keeper.streams.scheduler.counters.sent)
        grown = {traffic.name.lower(): now[traffic] - self._class_bytes[traffic] for traffic in now}
        self._class_bytes = now
        return grown

    def _publish(self, sample: LinkSample, fields: Record) -> None:
        """Write a sample into the topic, unless the one before is still under way."""
        if self._writing is None or self._writing.done():
            self._writing = asyncio.ensure_future(self._write(sample, fields))

    async def _write(self, sample: LinkSample, fields: Record) -> None:
        steered = self._steered
        record = _sample_json(sample) | {
            "region": steered.region,
            "node": self.node,
            "peer": steered.peer,
            "at_ms": time.time_ns() // 1_000_000,
            "duration_us": sample.duration_ns // 1_000,
            **fields,
        }
        with self._retries.occasion():
            value = encode_event("LinkSample", record)
            await steered.log.append(topics.LINKS, 0, [NewRecord(steered.peer.encode(), value)])
            self._retries.clear()


def _sample_json(sample: LinkSample) -> dict[str, Any]:
    own = asdict(sample)
    is_app_limited = sample.is_app_limited and not sample.is_backlogged
    return own | {"at_s": sample.at_ns / 1e9, "is_app_limited": is_app_limited}
