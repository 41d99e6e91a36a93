"""A TCP balancer in front of a region's link ports. It picks a node for each connection."""

import asyncio
import enum
import itertools
import zlib
from unittest.mock import patch

from tests.harness.simulated.nodes.world import LINK_PORT


class Policy(enum.Enum):
    ROUND_ROBIN = enum.auto()
    LEAST_CONNECTIONS = enum.auto()
    RANDOM = enum.auto()
    SOURCE_HASH = enum.auto()


class OwnAddresses(enum.Enum):
    """What other regions find at the nodes' own addresses."""

    REACHABLE = enum.auto()
    SILENT = enum.auto()
    THEMSELVES = enum.auto()  # as where two clusters use the same private names


class Balancer:
    """Make it in an open world, before the peers start: they then list only its address.

    Attributes:
        slots: The hosts that it serves, if a node listens there. It does not notice a silent one.
        other_connections: By slot, those of further clients.
        dial_count: Connections to it, or to the nodes' own addresses.
    """

    def __init__(self, region, policy, own=OwnAddresses.SILENT):
        self.region, self.policy, self.own = region, policy, own
        self.slots = set(range(100))
        self.other_connections = {}
        self.dial_count = 0
        self._place = (f"{region.subnet}.200", LINK_PORT)
        self._network = region.world.network
        self._turns = itertools.count()
        self._connections = {}
        loop = asyncio.get_running_loop()
        self._connect = loop.sock_connect
        region.world.enter_context(patch.object(loop, "sock_connect", self._route))
        region.listed = ["{}:{}".format(*self._place)]

    async def _route(self, near, place):
        if place[1] == LINK_PORT and place[0].startswith(f"{self.region.subnet}."):
            self.dial_count += 1
            if place == self._place:
                place = self._choose(near)
            elif self.own is OwnAddresses.SILENT:
                await asyncio.Future()
            elif self.own is OwnAddresses.THEMSELVES:
                place = (near.owner.address, LINK_PORT)
        await self._connect(near, place)

    def _choose(self, near):
        nodes = [
            node
            for node in self.region.nodes
            if node.slot in self.slots and (node.address, LINK_PORT) in self._network.doors
        ]
        if not nodes:
            return self._place
        match self.policy:
            case Policy.ROUND_ROBIN:
                node = nodes[next(self._turns) % len(nodes)]
            case Policy.LEAST_CONNECTIONS:
                node = min(nodes, key=self._load)
            case Policy.RANDOM:
                node = self.region.world.dice.choice(nodes)
            case Policy.SOURCE_HASH:
                node = nodes[zlib.crc32(near.owner.address.encode()) % len(nodes)]
        self._connections.setdefault(node, set()).add(near)
        return node.address, LINK_PORT

    def _load(self, node):
        still_open = self._connections.get(node, set()).intersection(self._network.sockets.values())
        return len(still_open) + self.other_connections.get(node.slot, 0)
