"""Copies topics straight from a peer's Kafka while no link from the peer is open."""

import asyncio
import json
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from typing import Final

import structlog

from connectors.log import Log, NewRecord
from connectors.records import records_until
from connectors.regions import REGION_TOPIC, check_owner, region_of
from connectors.retries import Retries
from connectors.timing import ROUND_ERRORS
from schemas.errors import DwcpError, LogError, first_error
from schemas.registry import Record
from streams.mirror.mirror import Mirror
from streams.mirror.model.origin_rules import no_regions
from streams.mirror.protocol.messages import SourceNode
from streams.mirror.protocol.units import Range
from streams.mirror.rules.rules import Rules
from streams.mirror.source.session import MirrorSource
from streams.mirror.source.shipper import LocalTarget
from streams.mirror.target.upstream import Upstream
from streams.mirror.topics.mark_store import MarkStore
from streams.security.io.lease import nothing_to_confirm
from streams.settings_topic import SettingsView

log = structlog.get_logger(__name__)

WATCH_S: Final = 0.2
SWITCH_S: Final = 2.0  # between looks at `mirror.enabled`, ours or a peer's
SWITCH_KEY: Final = b"dwcp:mirror"  # in `dwcp.region`, which a fallback may read


async def publish_switch(log_: Log, is_enabled: Callable[[], bool | None]) -> None:
    """Tell readers of our Kafka whether any of our nodes runs the mirror; None: not known yet."""
    published: bool | None = None

    async def publish() -> None:
        nonlocal published
        enabled = is_enabled()
        if enabled not in (None, published) and enabled != await _read_switch(log_):
            value = json.dumps({"enabled": enabled}).encode()
            await log_.append(REGION_TOPIC, 0, [NewRecord(SWITCH_KEY, value)])
        published = enabled

    await Retries("mirror.switch_not_published", on=Exception).repeat(publish, SWITCH_S)


async def _read_switch(log_: Log) -> bool:
    """Return what a region has published; without a record its mirror counts as enabled."""
    starts, ends = await log_.start_offsets(REGION_TOPIC), await log_.end_offsets(REGION_TOPIC)
    enabled = True
    async for _, record in records_until(log_, REGION_TOPIC, starts, ends):
        if record.key == SWITCH_KEY:
            try:
                enabled = bool(json.loads(record.value or b"")["enabled"])
            except (ValueError, TypeError, KeyError) as error:
                log.warning("mirror.switch_ignored", error=repr(error))
    return enabled


async def copy_from_kafka(
    mirror: Mirror, peer: str, peer_log: Log, after_s: float, is_cut_off: Callable[[], bool]
) -> None:
    """Copy whenever a peer has been cut off for `after_s`; until cancelled."""
    loop = asyncio.get_running_loop()
    linked_s = loop.time()
    retries = Retries("mirror.fallback_failed", on=(DwcpError, *ROUND_ERRORS), peer=peer)

    async def copy() -> None:
        if not is_cut_off():
            return
        check_owner(peer, await region_of(peer_log))
        if not await _read_switch(peer_log):
            await asyncio.sleep(SWITCH_S)
            return
        async with asyncio.TaskGroup() as tasks:
            copying = tasks.create_task(take_from_kafka(mirror, peer, peer_log))
            # A link takes over by itself, so it does not matter how soon this ends.
            while is_cut_off() and await _is_still_enabled(peer_log):
                await asyncio.wait([copying], timeout=SWITCH_S)
            copying.cancel()

    while True:
        await asyncio.sleep(WATCH_S)
        if not is_cut_off():
            linked_s = loop.time()
        elif loop.time() - linked_s >= after_s:
            await retries.keep_running(copy)


async def take_from_kafka(
    mirror: Mirror, source: str, log_: Log, direct: tuple[MarkStore, Collection[str]] | None = None
) -> None:
    """Offer another region's Kafka to its task: the source's end runs here, too.

    A `DirectSource` gives the source's marks, rules and peers. A fallback does not know its rules;
    the source's nodes refuse loops.
    """
    peers = sorted(mirror.regions - {source})
    marks, regions = direct or (MarkStore(SettingsView(log_), Rules(), no_regions), peers)
    settings = replace(
        mirror.source_settings(nothing_to_confirm),  # the records come to this region
        marks=marks,
        gate=mirror.gate_of(source, marks, regions),
        groups=None,
        registry=None,
        adapts_window=mirror.settings.adapts_window,
    )
    node = SourceNode(source, "", frozenset(), is_fallback=True, is_direct=bool(direct))
    upstreams: list[Upstream] = []

    def send(answer: Record) -> None:
        upstreams[0].on_answer(answer)

    def take(ranges: Sequence[Range]) -> None:
        upstreams[0].on_ranges(ranges)

    local_source = MirrorSource(
        settings, log_, mirror.settings.region, {}, (send, LocalTarget(take)), node.capabilities
    )
    try:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(mirror.take(node, local_source.on_request, upstreams.append))
            tasks.create_task(local_source.run())
    except* DwcpError as group:
        raise first_error(group) from None


async def _is_still_enabled(peer_log: Log) -> bool:
    try:
        return await _read_switch(peer_log)
    except LogError:
        return True  # trouble with this one partition must not stop all others
