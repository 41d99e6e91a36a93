"""Regions of real nodes in virtual time. `seams.py` lists what is replaced in them.

async with World(["east", "west"], settings=LEAN) as world:
    await world.start()
    async with world["east"].client() as dwcp:
        await dwcp.put("vm-17", {"power": "on"}, type="vm")
"""

import asyncio
import contextlib
import itertools
import json
import logging
import tempfile
import time
from functools import lru_cache
from pathlib import Path as FilePath
from random import Random

import aiohttp
import structlog
from dwcp_client import Client

from connectors.memory import MemoryCluster, MemoryLog
from dwcp.config.region import parse_config
from dwcp.node.logs import hide_values
from streams.security.kafka_access import group_of
from tests.harness.loopback import current_loopback, on_loopback
from tests.harness.network import Path
from tests.harness.simulated.nodes.kafka import Kafka
from tests.harness.simulated.nodes.node import READY_S, Node
from tests.harness.simulated.nodes.seams import Timers, replaced
from tests.harness.virtual_time import OWNER

LINK_PORT = 7400
OFF = {"enabled": False}
LEAN = {"forecast": OFF, "placement": OFF, "consensus": OFF, "mirror": OFF}
"""Only state and links. Each module that is on costs time, even while it is idle."""


def merged(*layers):
    """Merge sections of a node's file; later ones win."""
    result = {}
    for name, value in (item for layer in layers for item in layer.items()):
        is_section = isinstance(value, dict) and isinstance(result.get(name), dict)
        result[name] = merged(result[name], value) if is_section else value
    return result


class Region:
    """A Kafka cluster and its nodes. Changes to these attributes hold for nodes that start later.

    Attributes:
        settings: Sections of its nodes' file, over those of the world.
        peers: Names of the regions in that file.
        node_count: How many nodes `start` runs, and how many addresses its peers have.
        listed: The addresses that its peers have instead.
        make_log: Given the cluster, returns a `MemoryLog` for a node.
    """

    node_class = Node

    def __init__(self, world, name, node_count, cluster):
        self.world, self.name, self.node_count = world, name, node_count
        self.kafka = Kafka(cluster or MemoryCluster(lambda: time.time_ns() // 1_000_000))
        self.settings = {}
        self.peers = []
        self.listed = []
        self.make_log = MemoryLog
        self.subnet = f"127.0.{len(world.regions) + 1}"
        self.bootstrap = f"{self.subnet}.250:9092"
        self.slots = {}  # the last node of each host

    def __repr__(self):
        return self.name

    @property
    def cluster(self):
        return self.kafka.cluster

    @property
    def group(self):
        return self.kafka.group(group_of(self.name))

    @property
    def nodes(self):
        """Those that run."""
        return [node for _, node in sorted(self.slots.items()) if node.is_running]

    @property
    def node(self):
        return self.nodes[0]

    @property
    def link_addresses(self):
        return [f"{self._host(slot)}:{LINK_PORT}" for slot in range(self.node_count)]

    @property
    def urls(self):
        return [f"http://{self._host(slot)}:6066" for slot in range(self.node_count)]

    def configure(self, **sections):
        self.settings = merged(self.settings, sections)

    def client(self, **options):
        """Return the Python client for all of its hosts."""
        return Client(self.urls, **options)

    def open_log(self):
        log = self.make_log(self.cluster)
        return self.kafka.broker.attach(log) if self.kafka.broker else log

    def launch(self, slot=None, **sections):
        """Begin to start a node, by default on the first free host."""
        taken = [node.slot for node in self.nodes]
        if slot is None:
            slot = next(slot for slot in itertools.count() if slot not in taken)
        assert slot not in taken, "a node runs there"
        content = merged(self._file(slot), self.world.settings, self.settings, sections)
        data_dir = self.world.folder / f"{self.name}-{slot}"
        config = _parsed(json.dumps(content, default=str)).model_copy(update={"data_dir": data_dir})
        node = self.slots[slot] = self.node_class(self, slot, config, self.open_log())
        self.world.lives.append(node)
        self.world.update_paths()
        return node

    async def start(self):
        """Start the nodes that are missing, and wait until the region has settled."""
        while len(self.nodes) < self.node_count:
            self.launch()
        await self.settled()

    async def settled(self):
        """Wait until just the running nodes are in their groups, and hold their work."""

        def has_settled(node):
            group = self.kafka.group(node.config.group.id or group_of(self.name))
            has_left_dead = all(member.is_running for member in group.nodes)
            is_member = node in group.nodes and not node.app.rebalancing
            return is_member and group.is_stable and has_left_dead and node.is_ready

        await self.world.until(
            lambda: all(map(has_settled, self.nodes)), READY_S, f"settled group in {self}"
        )

    async def stop(self):
        await asyncio.gather(*(node.stop() for node in self.nodes))

    def kill(self):
        """Kill all nodes. Their successors do not have to wait for the group's session timeout."""
        for node in self.nodes:
            node.kill()
            self.kafka.group(node.config.group.id or group_of(self.name)).expel(node)

    def _host(self, slot):
        return f"{self.subnet}.{slot + 1}"

    def _file(self, slot):
        host, name = self._host(slot), f"{self.name}-{slot}"
        link = {"plain": True, "listen": f"{host}:{LINK_PORT}"} if self.peers else {}
        return {
            "region": self.name,
            "node": name,
            "kafka": {"bootstrap": self.bootstrap},
            "web": {"bind": host},
            "link": link,
            "peers": {
                peer: self.world[peer].listed or self.world[peer].link_addresses
                for peer in self.peers
            },
        }


class World(contextlib.AsyncExitStack):
    """It fails if a node ends with an error, or logs an exception.

    Args:
        names: Of its regions.
        edges: Pairs of names that are peers; by default all.
        node_count: In each region.
        settings: Sections of every node's file.
        seed: Decides all that is random.
        delay_ms: Between regions, one way.
        rare: `Timers` that the test does not need.

    Attributes:
        lives: Every node that was launched.
        events: What nodes have logged, as `(time, node, entry)`.
        crashes: Exceptions that they have logged; a test that expects some clears it.
    """

    region_class = Region

    def __init__(  # noqa: PLR0913 - independent settings
        self,
        names=(),
        *,
        edges=None,
        node_count=1,
        settings=None,
        seed=0,
        delay_ms=5,
        rare=Timers.NONE,
    ):
        super().__init__()
        self.settings = settings or {}
        self.seed, self.dice, self.delay_ms = seed, Random(seed), delay_ms
        self.regions, self.lives, self.events, self.crashes = {}, [], [], []
        self.has_ended = False
        self._rare = rare
        self._cuts = set()
        self._paths = {}  # by pair of hosts
        for name in names:
            self.add_region(name, node_count)
        for left, right in itertools.combinations(names, 2) if edges is None else edges:
            self[left].peers.append(right)
            self[right].peers.append(left)

    def __getitem__(self, name):
        return self.regions[name]

    def __iter__(self):
        return iter(self.regions.values())

    async def __aenter__(self):
        self.network = current_loopback() or await self.enter_async_context(on_loopback())
        self.network.reseed(self.seed)
        self.network.path_between = self._path_between
        self.folder = FilePath(self.enter_context(tempfile.TemporaryDirectory()))
        self.enter_context(replaced(self.seed, self._rare))
        self.enter_context(self._watching_logs())
        self.push_async_callback(self._end)
        connector = aiohttp.TCPConnector(limit=0, force_close=True)
        self.http = await self.enter_async_context(aiohttp.ClientSession(connector=connector))
        self.callback(self.check)
        return self

    def add_region(self, name, node_count=1, cluster=None):
        self.regions[name] = self.region_class(self, name, node_count, cluster)
        return self[name]

    async def start(self, *names):
        await asyncio.gather(*(self[name].start() for name in names or self.regions))

    def cut(self, source, target, *, is_one_way=False):
        """Hold back all packets between two regions, without telling either."""
        pair = (self[source].subnet, self[target].subnet)
        self._cuts |= {pair} if is_one_way else {pair, pair[::-1]}
        self.update_paths()

    def heal(self, *names):
        """End the cuts between these regions, or all."""
        subnets = [self[name].subnet for name in names or self.regions]
        self._cuts -= {*itertools.permutations(subnets, 2)}
        self.update_paths()

    def update_paths(self):
        for hosts, path in self._paths.items():
            if self._is_cut(hosts):
                path.is_cut = True
            elif path.is_cut:
                self.network.reopen(path)

    def check(self):
        for node in self.lives:
            if node.error and not node.may_fail:
                raise AssertionError(f"{node} has crashed: {node.error!r}") from node.error
        assert not self.crashes, "{event}\n{exception}".format_map(self.crashes[0])

    async def until(self, condition, within_s, what):
        """Wait for a condition; returns how long that took."""
        began_s = time.monotonic()
        while not condition():
            assert time.monotonic() - began_s < within_s, f"no {what} within {within_s} s"
            await asyncio.sleep(0.05)
            self.check()
        return time.monotonic() - began_s

    def _path_between(self, source, target):
        hosts = (source[0], target[0])
        if hosts not in self._paths:
            is_wan = len({*map(_subnet, hosts)} & {region.subnet for region in self}) == 2
            delays_ms = (self.delay_ms, 1, 0) if is_wan else (0.05, 0.01, 0)
            self._paths[hosts] = Path(*delays_ms, self._is_cut(hosts), split_share=0.1)
        return self._paths[hosts]

    def _is_cut(self, hosts):
        nodes = (node for region in self for node in region.slots.values())
        is_silent = any(node.is_unplugged and node.address in hosts for node in nodes)
        return (is_silent and hosts[0] != hosts[1]) or (*map(_subnet, hosts),) in self._cuts

    @contextlib.contextmanager
    def _watching_logs(self):
        def note(_logger, level, entry):
            if not self.has_ended:
                logged = hide_values(None, level, entry | {"log_level": level})
                self.events.append((time.monotonic(), OWNER.get(), logged))
                entry = structlog.processors.format_exc_info(None, level, entry)
                if "exception" in entry:
                    self.crashes.append(entry)
            raise structlog.DropEvent

        def note_record(record):
            with contextlib.suppress(structlog.DropEvent):
                entry = {"event": record.getMessage(), "exc_info": record.exc_info}
                note(None, record.levelname.lower(), entry)

        handler = logging.Handler(logging.WARNING)
        handler.emit = note_record
        previous = structlog.get_config()
        structlog.configure([note], structlog.make_filtering_bound_logger(logging.INFO))
        logging.root.addHandler(handler)
        try:
            yield
        finally:
            logging.root.removeHandler(handler)
            structlog.configure(**previous)

    async def _end(self):
        self.has_ended = True
        for node in self.lives:
            self.network.reset_all_of(node)
            node.is_unplugged = False
        self.heal()
        await asyncio.gather(*(node.bury() for node in self.lives))
        await asyncio.sleep(1)  # for their threads
        for socket in [*self.network.sockets.values()]:
            if socket.owner is not None:
                socket.close()


@lru_cache
def _parsed(text):
    return parse_config(json.loads(text))


def _subnet(host):
    return host.rpartition(".")[0]
