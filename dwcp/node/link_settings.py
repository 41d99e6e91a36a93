"""From the configuration of links to what the transport needs."""

from typing import Final

import structlog

from dwcp.config.region import HdeConfig, LinkConfig, RegionConfig
from streams.links.shaping import Shape, shape_of
from transport.aio.options import SocketOptions, send_buffer_bytes_max
from transport.aio.stream_pool import StreamSettings
from transport.aio.tls import LinkTls, TlsFiles
from transport.amst.limits import SchedulerLimits
from transport.amst.stream_count import StreamLimits
from transport.hde.flow import FlowSettings, NodeMemory
from transport.session.events import LinkSettings

log = structlog.get_logger(__name__)

EXPIRES_SOON_DAYS: Final = 14
CREDIT_BYTES_MAX: Final = 64 << 20
_DAY_S: Final = 86_400


def link_tls(config: RegionConfig) -> LinkTls | None:
    """Return how links are encrypted; None, said loudly, when they are not.

    Raises:
        ConfigError: A file cannot be used.
    """
    files = config.link.tls
    if files.ca is not None and files.cert is not None and files.key is not None:
        tls = LinkTls(TlsFiles(files.ca, files.cert, files.key), config.cluster, config.region)
        days_left = tls.to_json()["expires_in_s"] / _DAY_S
        if days_left < EXPIRES_SOON_DAYS:  # a node that runs may be renewed: it is no reason to end
            log.warning("link.certificate_ends", days_left=round(days_left, 1))
        return tls
    if config.is_linked:
        log.warning(
            "link.PLAIN",
            listen=config.link.listen,
            text="links are NOT encrypted and peers prove nothing: whoever reaches this port reads "
            "and writes our state (link.plain: true; `dwcp certs` makes certificates)",
        )
    return None


def stream_settings(link: LinkConfig) -> StreamSettings:
    """Return what a session's data streams should be."""
    named = [link.congestion_control] if link.congestion_control else []
    return StreamSettings(
        count=link.data_streams_min,
        connect_ms=link.connect_ms,
        drain_ms=link.drain_ms,
        limits=SchedulerLimits(stall_ms=link.stall_ms),
        options=SocketOptions(
            congestion_control=(*named, "cubic") if named else (), dead_ms=link.silence_ms
        ),
    )


def link_shape(link: LinkConfig) -> Shape:
    """Return what the links to a peer keep to from the start."""
    return shape_of(link.pacing_mbit_s, link.shares.model_dump())


def stream_limits(link: LinkConfig) -> StreamLimits:
    """Return how many data streams a session may have."""
    return StreamLimits(link.data_streams_min, link.data_streams_max, send_buffer_bytes_max())


def session_settings(link: LinkConfig, hde: HdeConfig) -> LinkSettings:
    """Return the limits of all sessions, and how their units are encoded."""
    return LinkSettings(
        heartbeat_ms=link.heartbeat_ms,
        silence_ms=link.silence_ms,
        credit_bytes=link.credit_mib << 20,
        credit_bytes_max=0 if "credit_mib" in link.model_fields_set else CREDIT_BYTES_MAX,
        flow=FlowSettings(
            level=hde.compression_level if hde.enabled else 0,
            bandwidth_threshold=hde.bandwidth_threshold,
            memory=NodeMemory(hde.memory_mib << 20),
            adapts_level=hde.adaptive_level,
        ),
    )
