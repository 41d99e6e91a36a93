"""The one way to start real brokers and regions. Any event loop or thread may drive them."""

import asyncio
import contextlib
import functools
import inspect
import os
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import patch

from connectors.embedded.broker import KafkaBroker
from connectors.embedded.host import free_port
from connectors.embedded.jars import EMBEDDED_VERSIONS
from connectors.embedded.launch import prepared
from connectors.embedded.settings import DATA_NAME, new_cluster_id
from dwcp.client.http import post_json
from dwcp.demo.cluster import ClusterSettings, DemoCluster
from dwcp.demo.node import NodeProcess
from tests.harness.kafka_versions import CHOSEN_KAFKA, DEFAULT_KAFKA, HAS_ZOOKEEPER
from tests.harness.releases import RELEASES, cached_release, unpack_release
from tests.harness.servers import call, entered, pinned
from tests.harness.zookeeper import ZooKeeperKafka

# Many tests write records with old timestamps, which a check would delete at any moment.
NO_RETENTION_CHECKS = {
    "log.initial.task.delay.ms": "86400000",
    "log.retention.check.interval.ms": "86400000",
}
# Not the default executor: formatting needs it, and waiting brokers would take all its threads.
_FORMATTING = ThreadPoolExecutor(1)


class _Broker(KafkaBroker):
    """Begins with a copy of formatted data: Kafka's tool would take a sixth of its start."""

    def __init__(self, folder, new_version, **options):
        super().__init__(folder, **options)
        self._new_version = new_version or DEFAULT_KAFKA

    async def start(self):
        if not (data := self.data_dir / DATA_NAME).exists():
            await asyncio.wrap_future(_FORMATTING.submit(_copy_formatted, data, self._new_version))
        await super().start()


def new_broker(folder, settings=None, *, port=None, version=None, **options):
    """Return an embedded Kafka, such as `LOSES_MARKERS`; for other versions a `ZooKeeperKafka`."""
    settings = {**NO_RETENTION_CHECKS, **(settings or {})}
    if not version and HAS_ZOOKEEPER:
        version = CHOSEN_KAFKA
    if version and version not in EMBEDDED_VERSIONS:
        cluster = ZooKeeperKafka(folder, version, settings, port=port, **options)
        for broker in cluster.brokers:
            pinned(broker)
        return pinned(cluster)
    return pinned(_Broker(folder, version, port=port or free_port(), settings=settings, **options))


@contextlib.contextmanager
def running(*servers):
    """Start servers at the same time, and stop them after the block; yield the first."""
    try:
        call(_together(server.start() for server in servers))
        yield servers[0]
    finally:
        call(_together(server.stop() for server in servers))


class Regions(DemoCluster):
    """Linked regions, each with a broker and node processes; start them with `running`.

    Args:
        folder: Where data and logs go.
        names: Of the regions.
        make_broker: Given a `DemoRegion`, returns anything with `bootstrap` and async `start` and
            `stop`; by default one broker.
        make_link: Given a node's port, returns the proxy in front of it.
        node_class: A kind of `NodeProcess`.
        settings: More `ClusterSettings`.
    """

    def __init__(
        self,
        folder,
        names=("east", "west"),
        *,
        make_broker=None,
        make_link=None,
        node_class=NodeProcess,
        **settings,
    ):
        self._node_class = node_class
        with patch("dwcp.demo.cluster.NodeProcess", node_class):
            super().__init__(
                ClusterSettings(names, folder, **{"delay_ms": 2.0} | settings),
                lambda port: pinned_link((make_link or self._shaped)(port)),
            )
        for region in self.regions.values():
            region.broker = (
                make_broker(region) if make_broker else new_broker(region.folder / "kafka")
            )
            _pin_region(region)
        pinned(self)

    async def join(self, name, broker=None):
        with contextlib.ExitStack() as stack:
            stack.enter_context(patch("dwcp.demo.cluster.NodeProcess", self._node_class))
            if broker:
                stack.enter_context(patch("dwcp.demo.cluster.KafkaBroker", return_value=broker))
            return _pin_region(await super().join(name))

    def new_node(self, name, number):
        """Return a node that no peer lists. Add it to its region's `nodes` to start it."""
        folder = self.regions[name].folder / f"node-{number}"
        return _pin_node(self._node_class(f"{name}-{number}", folder))

    async def link(self, left, right):
        """Link two running regions that the topology has left apart."""
        for name, other in ((left, right), (right, left)):
            region = self.regions[name]
            await self._join(region, self.regions[other])
            body = {"region": other, "addresses": region.peers[other]}
            await post_json(region.url, "/federation/join", body)


@contextlib.contextmanager
def running_regions(folder, names=("east", "west"), *, release=None, **options):
    """Start `Regions` and yield them; their nodes run the code of the commit `release`, if any."""
    with contextlib.ExitStack() as stack:
        if release:
            is_cached = release in RELEASES
            tree = cached_release(release) if is_cached else unpack_release(release, folder)
            stack.enter_context(patch.dict(os.environ, tree.env))
        yield stack.enter_context(running(Regions(folder, names, **options)))


def pinned_link(link):
    """Pin a proxy with all its methods: each fault touches its timers and sockets."""
    methods = inspect.getmembers(type(link), inspect.isfunction)
    return pinned(link, *(name for name, _ in methods if not name.startswith("_")))


def _pin_region(region):
    for node in region.nodes:
        _pin_node(node)
    pinned(region.broker)
    return pinned(region)


def _pin_node(node):
    node.start = functools.partial(_start_node, node, node.start)
    if node.is_running:
        pinned(node.process)
    return pinned(node)


async def _start_node(node, start, config):
    try:
        await start(config)
    finally:
        pinned(node.process)


@functools.cache
def _formatted(version):
    """Return the cluster id and the files of a data folder that no broker has used."""
    with (
        tempfile.TemporaryDirectory() as root,
        entered(prepared(Path(root), free_port(), None, {}, new_version=version)) as launch,
    ):
        data = launch.folder.data_path
        files = (path for path in data.rglob("*") if path.is_file())
        return launch.cluster_id, {path.relative_to(data): path.read_bytes() for path in files}


def _copy_formatted(data, version):
    cluster_id, files = _formatted(version)
    for name, content in files.items():
        (data / name).parent.mkdir(parents=True, exist_ok=True)
        (data / name).write_bytes(content)
    meta = data / "meta.properties"
    meta.write_text(meta.read_text().replace(cluster_id, new_cluster_id()))


async def _together(coroutines):
    # Each is awaited to its end, so that a failed start leaves no other start in flight.
    for outcome in await asyncio.gather(*coroutines, return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome
