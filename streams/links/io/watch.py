"""What the peer's heartbeats tell a sender about its connections."""

from typing import Final

from transport.aio.stream_pool import StreamPool
from transport.amst.limits import URGENT_BYTES_MAX
from transport.amst.samples import StreamReading
from transport.session.echoes import Echoes
from transport.session.outbound import OutboundSession

_STALLED_NS: Final = 10_000_000_000  # replacing a stream twice takes less
_MS: Final = 1_000_000


class LinkWatch:
    """Follows one session."""

    def __init__(self, session: OutboundSession, pool: StreamPool) -> None:
        self._session = session
        self._round_trip = pool.round_trip
        self._scheduler = pool.streams.scheduler
        self._echoes = Echoes()
        self._repeated_bytes = 0

    @property
    def is_control_lost(self) -> bool:
        """See `Echoes`."""
        return self._echoes.is_lost

    def note_heartbeat(self, now_ns: int) -> None:
        """Note that we have sent one."""
        self._echoes.note_sent(now_ns, self._session.long_bytes.total())

    def observe(self, rtt_ms: float | None, control: StreamReading | None, now_ns: int) -> None:
        """Take a heartbeat of the peer, and what the kernel knows of the control connection."""
        session, scheduler = self._session, self._scheduler
        if rtt_ms is not None:
            scheduler.on_echo(session.echoed_ms * _MS, int(rtt_ms * _MS))
            is_loaded = scheduler.backlog_bytes > URGENT_BYTES_MAX
            self._round_trip.observe(rtt_ms / 1_000, is_loaded=is_loaded)
        if control is not None:
            if control.unsent_bytes or control.repeated_bytes > self._repeated_bytes:
                self._echoes.excuse(now_ns)
            self._repeated_bytes = control.repeated_bytes
        self._echoes.excuse(scheduler.control_delivered_ns)
        lead_ns = max(session.settings.silence_ms * _MS // 2, scheduler.overdue_ns)
        self._echoes.observe(session.echoed_ms, scheduler.arrived_ns - lead_ns)

    def describe_stall(self, now_ns: int) -> str:
        """Say for how long no data stream has delivered; empty unless that is too long."""
        since_ns = self._scheduler.doubt.waiting_since_ns
        if since_ns is None or now_ns - since_ns < max(_STALLED_NS, self._scheduler.overdue_ns):
            return ""
        stalled_s = (now_ns - since_ns) / 1e9
        return f"Stalled: the peer answers, but no data stream has delivered for {stalled_s:,.0f} s"
