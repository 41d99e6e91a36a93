"""Baselines as lanes of the node's Faust app.

`follow` reads `dwcp.baselines` whole on every node, for each node's links begin with what
is held there: an aiokafka lane, as Faust would share the topic's partition out to one node.
"""

from collections.abc import Sequence
from functools import partial

from connectors.follower import Follower
from connectors.log import Log, LogRecord
from connectors.retries import Retries
from connectors.supervisor import supervised
from dwcp.node.module import Node, Server
from streams import topics
from streams.erasure.io.ledger import Ledger
from streams.links.io.baselines import Baselines, BaselineSettings
from streams.links.io.outbound_settings import OutboundSettings
from streams.web.baselines import add_routes


def make_baselines(node: Node, senders: Sequence[OutboundSettings], erasures: Ledger) -> Baselines:
    """Make what a node holds, and sends to the peers of `senders`."""
    config, limits = node.config, node.config.baselines
    settings = BaselineSettings(
        size_bytes=limits.size_kib << 10,
        memory_bytes=limits.memory_mib << 20,
        chain_max=limits.chain_max,
        is_automatic=config.has_automatic_baselines,
    )
    residency, lease = node.membership.residency, node.membership.lease
    name, cuts = config.node_name, erasures.last_cuts
    return Baselines(config.region, name, node.log, senders, settings, residency, lease, cuts)


def add_baselines(node: Node, server: Server, baselines: Baselines) -> None:
    """Add the lanes and routes to the node's Faust app."""
    server.app.task(supervised(partial(follow, baselines, node.log)))
    if node.config.hde.enabled and (interval_s := node.config.baselines.interval_s):
        retries = Retries("baseline.not_made", on=Exception)
        reviewing = partial(retries.repeat, baselines.review, interval_s, waits_first=True)
        server.app.task(supervised(reviewing))
    add_routes(server.web, baselines)


async def follow(baselines: Baselines, log_: Log) -> None:
    """Learn of every record that is new; for ever.

    A log that cannot be read is tried again: without baselines links work as well, with more bytes.

    Args:
        baselines: Told of each record, also of those that were there before.
        log_: The region's log.
    """

    async def learn(record: LogRecord) -> None:
        baselines.on_record(record.key or b"", record.value)

    await Follower(log_, topics.BASELINES, on=Exception).each(learn)
