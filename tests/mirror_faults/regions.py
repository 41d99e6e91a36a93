"""Two regions with real brokers and node processes, driven from blocking code."""

import asyncio
import contextlib
import json
import os
import threading
import time
import urllib.error
import urllib.request
from unittest.mock import patch

from connectors.embedded.broker import KafkaBroker
from connectors.embedded.host import free_port
from dwcp.demo.cluster import ClusterSettings, DemoCluster
from tests.mirror_faults.stock import TIMEOUT_S, StockKafka
from tests.support.releases import unpack_release

SOURCE, TARGET = "east", "west"
BROKER_SETTINGS = {"log.cleaner.backoff.ms": "500", "log.segment.delete.delay.ms": "1000"}
STATUS_CACHE_S = 0.5  # concurrent scenarios share one request


class RefusedError(Exception):
    """A node answered with an HTTP error."""

    def __init__(self, status, text):
        super().__init__(f"{status}: {text}")
        self.status = status


class Region:
    """One region as its operator sees it: `kafka`, and the HTTP API of its nodes in turn."""

    def __init__(self, name, bootstrap, urls):
        self.name = name
        self.kafka = StockKafka(bootstrap)
        self.urls = list(urls)
        self._turn = 0
        self._status = (0.0, [])
        self._status_lock = threading.Lock()

    def ask(self, path, body=None):
        """GET, or POST if there is a body."""
        self._turn += 1
        # Nodes that take changes at the same time would spend it contending for the audit log.
        is_audited = body is not None and "dry_run" not in path
        request = urllib.request.Request(  # noqa: S310 - our own node
            self.urls[0 if is_audited else self._turn % len(self.urls)] + path,
            None if body is None else json.dumps(body).encode(),
            {"Content-Type": "application/json"},
        )
        try:
            with urllib.request.urlopen(request, timeout=TIMEOUT_S) as answer:  # noqa: S310
                return json.load(answer)
        except urllib.error.HTTPError as error:
            with error:
                raise RefusedError(error.code, error.read().decode()) from None

    def status(self, topic):
        """Return the status row of a topic that is mirrored to this region, or None."""
        with self._status_lock:
            if time.monotonic() - self._status[0] > STATUS_CACHE_S:
                rows = self.ask("/mirror")["topics"]
                self._status = (time.monotonic(), rows)
            rows = self._status[1]
        return next((r for r in rows if (r["to"], r["topic"]) == (self.name, topic)), None)


class Regions:
    """`source` and `target`, and the `DemoCluster` behind them as `cluster`."""

    def __init__(self, cluster, loop):
        self.cluster = cluster
        self._loop = loop
        self.source, self.target = (
            Region(name, region.broker.bootstrap, [node.url for node in region.nodes])
            for name, region in cluster.regions.items()
        )

    def run(self, coroutine):
        """Run a coroutine on the cluster's event loop, to restart a node for example."""
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()

    def mirror(self, action, topic, **fields):
        """Do as `dwcp mirror add|remove|pause|resume TOPIC --from east --to west`."""
        path = "/mirror" if action == "add" else f"/mirror/{action}"
        return self.target.ask(path, {"from": SOURCE, "topic": topic, **fields})


@contextlib.contextmanager
def running_regions(folder, *, node_count=2, make_broker=None, release=None, **settings):
    """Start both regions and yield `Regions`.

    Args:
        folder: Where data and logs go.
        node_count: Nodes per region.
        make_broker: Given a `DemoRegion`, returns anything with `bootstrap` and async `start` and
            `stop`; by default one broker.
        release: Commit whose code the nodes run, to see a case fail there.
        settings: More `ClusterSettings`.
    """
    cluster = DemoCluster(
        ClusterSettings((SOURCE, TARGET), folder, delay_ms=2.0, node_count=node_count, **settings)
    )
    for region in cluster.regions.values():
        region.broker = (make_broker or single_broker)(region)
    environment = unpack_release(release, folder).env if release else {}
    with _background_loop() as loop, patch.dict(os.environ, environment):
        try:
            asyncio.run_coroutine_threadsafe(cluster.start(), loop).result()
            yield Regions(cluster, loop)
        finally:
            asyncio.run_coroutine_threadsafe(cluster.stop(), loop).result()


def single_broker(region, settings=None):
    settings = BROKER_SETTINGS | (settings or {})
    return KafkaBroker(region.folder / "kafka", port=free_port(), settings=settings)


@contextlib.contextmanager
def _background_loop():
    """The links run in this process, so they need a loop that no blocking call holds up."""
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        thread = threading.Thread(target=loop.run_forever, daemon=True)
        thread.start()
        try:
            yield loop
        finally:
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
