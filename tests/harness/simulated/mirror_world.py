"""A `World` of nodes that only mirror, behind a firewall that lets tests open each link."""

import asyncio
import hashlib
from collections import defaultdict
from types import SimpleNamespace
from unittest.mock import patch

from connectors.memory import MemoryLog
from dwcp.node.region_node import RegionNode
from streams.security.kafka_access import group_of
from tests.harness.simulated.mirror_clusters import SLOTS
from tests.harness.simulated.nodes.kafka import Client, Connection, Kafka
from tests.harness.simulated.nodes.node import Node
from tests.harness.simulated.nodes.seams import RARE_S, Timers
from tests.harness.simulated.nodes.world import LEAN, LINK_PORT, Region, World
from tests.harness.virtual_time import OWNER

HOUR_MS = 3_600_000
_SETTINGS = LEAN | {
    "mirror": {"enabled": True},
    "state": {"enabled": False, "partition_count": SLOTS},
    "group": {"heartbeat_s": 2},
    "link": {
        "connect_ms": HOUR_MS,  # so that a dial waits at the firewall, and passes when that opens
        "heartbeat_ms": 60_000,
        "silence_ms": HOUR_MS,
        "data_streams_max": 1,
        "probe_mib_per_day": 0,
    },
}
_OTHER_FEATURES_TIMERS = (
    "streams.mirror.routes.fallback.SWITCH_S",
    "streams.mirror.routes.tunnel.WATCH_S",
    "streams.resources.io.lending.PUBLISH_S",
    "streams.service_logs.io.replicas.CHECK_S",
    "streams.service_logs.io.upkeep.ROUND_S",
    "streams.state.agents.WATCH_S",
    "streams.state.gossip.exchange.REFRESH_S",
    "streams.state.partitions.owning.transaction_monitor.INTERVAL_S",
)


def node_of(mirror):
    return mirror.log.connection.node


class MirrorNode(Node):
    """Its `mirror` exists as soon as it is launched."""

    def __init__(self, region, slot, config, log):
        super().__init__(region, slot, config, log)
        group_id = config.group.id or group_of(region.name)
        self.group = region.kafka.group(group_id)
        region.cluster.group_offsets.pop(group_id, None)  # without state it commits nothing
        token = OWNER.set(self)
        try:
            self.product = RegionNode(config)
        finally:
            OWNER.reset(token)

    def connect(self, bootstrap, identity, **options):
        if kafka := self.world.listeners.get(bootstrap):
            return Client(Connection(self, kafka, identity=identity), MemoryLog(kafka.cluster))
        return super().connect(bootstrap, identity, **options)


class _Region(Region):
    node_class = MirrorNode


class MirrorWorld(World):
    """No node links with another until `open_link`.

    Attributes:
        listeners: By address, the `Kafka` through which other regions read a cluster. Its outage
            does not affect the cluster's own nodes.
    """

    region_class = _Region

    def __init__(self, seed=0):
        super().__init__(settings=_SETTINGS, seed=seed, rare=Timers.ALL)
        self.listeners = {}
        self._gates = defaultdict(asyncio.Event)  # by the node that dials, and the host
        self._refusing = set()

    async def __aenter__(self):
        await super().__aenter__()
        self.enter_context(patch.object(asyncio.get_running_loop(), "sock_connect", self._dial))
        self.enter_context(
            patch("dwcp.node.source_check.hashlib", SimpleNamespace(pbkdf2_hmac=_in_one_round))
        )
        for timer in _OTHER_FEATURES_TIMERS:
            self.enter_context(patch(timer, RARE_S))
        return self

    def address_of(self, cluster):
        """Return where other regions reach a cluster."""
        for address, kafka in self.listeners.items():
            if kafka.cluster is cluster:
                return address
        address = f"127.1.0.{len(self.listeners) + 1}:9092"
        self.listeners[address] = Kafka(cluster)
        return address

    def listener_of(self, cluster):
        return self.listeners[self.address_of(cluster)]

    def open_link(self, source, target):
        self._gates[source, target.address].set()

    def close_links(self, *nodes):
        """Reset and block the links of one node, those between two, or all."""
        hosts = {node.address for node in nodes}
        for (source, host), gate in self._gates.items():
            if hosts <= {source.address, host}:
                gate.clear()
        self._reset(hosts, LINK_PORT)

    def refuse_requests(self, node):
        """Block a node's HTTP port. It stays in its group, and mirrors on."""
        self._refusing.add((node.address, node.config.web.port))
        self._reset({node.address}, node.config.web.port)

    def _reset(self, hosts, port):
        for near, far in self.network.connections:
            if far.region[1] == port and hosts <= {near.region[0], far.region[0]}:
                near.reset()
                far.reset()

    async def _dial(self, near, address):
        host, port, *_ = address
        if (host, port) in self._refusing:
            raise ConnectionRefusedError("the firewall rejects it")
        if port == LINK_PORT:
            await self._gates[near.owner, host].wait()
        await self.network.connect(near, address)


def _in_one_round(name, text, salt, _rounds, dklen):
    """The fingerprint of a source's login would cost more than all the rest of a start."""
    return hashlib.pbkdf2_hmac(name, text, salt, 1, dklen)
