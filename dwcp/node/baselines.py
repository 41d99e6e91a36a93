"""Baselines as lanes of the node's Faust app.

`keep_directory` reads `dwcp.baselines` whole on every node, for each node's links begin with what
is held there: an aiokafka lane, as Faust would share the topic's partition out to one node.
"""

import asyncio
import contextlib
from collections.abc import Sequence
from typing import Final

import structlog

from connectors.log import Log
from dwcp.node.module import Node, Server
from dwcp.node.tasks import add_task, failing
from schemas.errors import LogError
from streams import topics
from streams.links.io.baselines import Baselines, BaselineSettings
from streams.links.io.outbound_settings import OutboundSettings
from streams.web.baselines import add_routes

log = structlog.get_logger(__name__)

RETRY_S: Final = 1.0


def make_baselines(node: Node, senders: Sequence[OutboundSettings]) -> Baselines:
    """Make what a node holds, and sends to the peers of `senders`."""
    config, limits = node.config, node.config.baselines
    settings = BaselineSettings(limits.size_kib << 10, limits.memory_mib << 20, limits.chain_max)
    return Baselines(config.region, config.node_name, node.log, senders, settings)


def add_baselines(node: Node, server: Server, baselines: Baselines) -> None:
    """Add the lanes and routes to the node's Faust app."""

    async def keep_directory() -> None:
        await follow(baselines, node.log)

    add_task(server.app, keep_directory, node.fail)
    if node.config.hde.enabled and (interval_s := node.config.baselines.interval_s):
        server.app.timer(interval=interval_s)(failing(baselines.make, node.fail))
    add_routes(server.web, baselines)


async def follow(baselines: Baselines, log_: Log, retry_s: float = RETRY_S) -> None:
    """Learn of every record that is new; for ever.

    A log that cannot be read is tried again: without baselines links work as well, with more bytes.

    Args:
        baselines: Told of each record, also of those that were there before.
        log_: The region's log.
        retry_s: Time between attempts.
    """
    while True:
        try:
            positions = await baselines.load()
            async with contextlib.aclosing(log_.tail(topics.BASELINES, positions)) as tail:
                async for ranges in tail:
                    for record in (one for part in ranges for one in part.records):
                        baselines.on_record(record.key or b"", record.value)
        except LogError as error:  # the broker is away; or the place is gone: compacted, made anew
            log.warning("baselines.again", error=str(error), retry_s=retry_s)
            await asyncio.sleep(retry_s)
