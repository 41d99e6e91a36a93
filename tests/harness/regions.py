"""The one way to start real brokers and regions. Any event loop or thread may drive them."""

import asyncio
import contextlib
import os
from unittest.mock import patch

from connectors.embedded.broker import KafkaBroker
from connectors.embedded.host import free_port
from dwcp.demo.cluster import ClusterSettings, DemoCluster
from tests.harness.releases import unpack_release
from tests.harness.servers import call, pinned


def new_broker(folder, settings=None, **options):
    return pinned(KafkaBroker(folder, port=free_port(), settings=settings, **options))


@contextlib.contextmanager
def running(*servers):
    """Start servers at the same time, and stop them after the block; yield the first."""
    try:
        call(_together(server.start() for server in servers))
        yield servers[0]
    finally:
        call(_together(server.stop() for server in servers))


@contextlib.contextmanager
def running_regions(
    folder, names=("east", "west"), *, make_broker=None, make_link=None, release=None, **settings
):
    """Start linked regions, each with a broker and node processes, and yield their `DemoCluster`.

    Args:
        folder: Where data and logs go.
        names: Of the regions.
        make_broker: Given a `DemoRegion`, returns anything with `bootstrap` and async `start` and
            `stop`; by default one broker.
        make_link: Given a node's port, returns the proxy in front of it.
        release: Commit whose code the nodes run.
        settings: More `ClusterSettings`.
    """
    cluster = DemoCluster(ClusterSettings(names, folder, **{"delay_ms": 2.0} | settings), make_link)
    for region in cluster.regions.values():
        region.broker = pinned(make_broker(region) if make_broker else region.broker)
        for server in (region, *region.nodes):
            pinned(server)
    environment = unpack_release(release, folder).env if release else {}
    with patch.dict(os.environ, environment), running(pinned(cluster, "cut", "heal")):
        yield cluster


async def _together(coroutines):
    # Each is awaited to its end, so that a failed start leaves no other start in flight.
    for outcome in await asyncio.gather(*coroutines, return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome
