"""Two regions with real brokers and node processes, driven from blocking code."""

import asyncio
import contextlib
import json
import os
import threading
import time
import urllib.error
import urllib.request
from http import HTTPStatus
from unittest.mock import patch

from connectors.embedded.broker import KafkaBroker
from connectors.embedded.host import LOOPBACK, free_port
from connectors.embedded.settings import front
from dwcp.demo.cluster import ClusterSettings, DemoCluster
from tests.harness.faults.kafka_proxy import KafkaProxy
from tests.harness.oracles.mirror import SETTLE_S, polls
from tests.harness.releases import unpack_release
from tests.harness.stock import TIMEOUT_S, StockKafka

SOURCE, TARGET = "east", "west"
BROKER_SETTINGS = {"log.cleaner.backoff.ms": "500", "log.segment.delete.delay.ms": "1000"}
STATUS_CACHE_S = 0.5  # concurrent scenarios share one request


class RefusedError(Exception):
    """A node answered with an HTTP error."""

    def __init__(self, status, text):
        super().__init__(f"{status}: {text}")
        self.status = status


class ProxiedBroker:
    """One broker that nodes reach through `proxy`, and stock clients at `direct_bootstrap`."""

    def __init__(self, region, settings):
        port = free_port()
        self.proxy = KafkaProxy(port)
        self._broker = single_broker(region, settings | front(port, self.proxy.port))
        self.bootstrap = f"{LOOPBACK}:{self.proxy.port}"
        self.direct_bootstrap = self._broker.bootstrap

    async def start(self):
        await self.proxy.start()
        await self._broker.start()

    async def stop(self):
        await self.proxy.stop()
        await self._broker.stop()


class Region:
    """One region as its operator sees it: `kafka`, and the HTTP API of its nodes in turn."""

    def __init__(self, name, broker, urls):
        self.name = name
        self.kafka = StockKafka(getattr(broker, "direct_bootstrap", broker.bootstrap))
        self.proxy = getattr(broker, "proxy", None)
        self.repeated_commands = 0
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

    def mirror(self, action, topic, **fields):
        """Do as `dwcp mirror ACTION TOPIC` towards this region, again while it is unavailable."""
        path = "/mirror" if action == "add" else f"/mirror/{action}"
        body = {"from": SOURCE if self.name == TARGET else TARGET, "topic": topic, **fields}
        for _ in polls():
            try:
                return self.ask(path, body)
            except RefusedError as error:
                if error.status <= HTTPStatus.INTERNAL_SERVER_ERROR:
                    raise
                self.repeated_commands += 1
                refusal = error
        raise refusal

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
            Region(name, region.broker, [node.url for node in region.nodes])
            for name, region in cluster.regions.items()
        )

    def run(self, coroutine):
        """Run a coroutine on the cluster's event loop, to restart a node for example."""
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()

    def mirror(self, action, topic, **fields):
        """Do as `dwcp mirror add|remove|pause|resume TOPIC --from east --to west`."""
        return self.target.mirror(action, topic, **fields)

    def lose_source_and_restart_target(self):
        """Leave only the source's Kafka, to which no node of the target has a way."""
        source, target = self.cluster.regions.values()

        async def restart():
            self.cluster.cut(SOURCE)
            await asyncio.gather(source.stop_node(), target.stop_node())
            await target.start_nodes()

        self.run(restart())

    def bring_source_back(self):
        async def start():
            self.cluster.heal(SOURCE)
            await self.cluster.regions[SOURCE].start_nodes()
            await self.cluster.wait_for_routes(SETTLE_S)

        self.run(start())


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
