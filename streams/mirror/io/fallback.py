"""Copies topics straight from a peer's Kafka while no link from the peer is open."""

import asyncio
from collections.abc import Callable
from typing import Final

import structlog

from connectors.log import Log
from connectors.regions import check_owner, region_of
from schemas.errors import DwcpError
from streams.mirror.io.mirror import Mirror

log = structlog.get_logger(__name__)

WATCH_S: Final = 0.2
RETRY_S: Final = 5.0


async def copy_from_kafka(
    mirror: Mirror, peer: str, peer_log: Log, after_s: float, is_cut_off: Callable[[], bool]
) -> None:
    """Copy whenever a peer has been cut off for `after_s`; until cancelled."""
    loop = asyncio.get_running_loop()
    linked_s = loop.time()
    while True:
        await asyncio.sleep(WATCH_S)
        if not is_cut_off():
            linked_s = loop.time()
        if loop.time() - linked_s < after_s:
            continue
        try:
            check_owner(peer, await region_of(peer_log))
            async with asyncio.TaskGroup() as tasks:
                copying = tasks.create_task(mirror.take_from_kafka(peer, peer_log))
                while is_cut_off():
                    await asyncio.wait([copying], timeout=WATCH_S)
                copying.cancel()
        except* DwcpError as group:
            log.warning("mirror.fallback_failed", peer=peer, error=str(group.exceptions[0]))
            await asyncio.sleep(RETRY_S)
