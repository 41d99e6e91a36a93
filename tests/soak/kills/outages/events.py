"""The events of the table: whom they strike, and how the victim returns."""

import asyncio
import enum
import os
from signal import SIGCONT, SIGKILL, SIGSTOP, SIGTERM, Signals
from typing import NamedTuple

from dwcp.client.http import get_json
from streams.security.kafka_access import group_of
from streams.topics import LOG
from tests.harness.servers import on_server_loop
from tests.harness.stock import TIMEOUT_S, StockKafka
from tests.harness.waiting import pause_s, until
from tests.soak.kills.outages.waits import Aim

GRACE_S = 60  # the chart's time from SIGTERM to SIGKILL


class Victim(enum.Enum):
    NODE = enum.auto()
    BROKER = enum.auto()
    ALL_BROKERS = enum.auto()


class Event(NamedTuple):
    victim: Victim
    signal: Signals
    aim: Aim
    fixed_hold_s: float | None

    def hold_s(self, lease_s):
        """Return the least time until the victim returns."""
        # By then a holder has given up a lease that it could not renew.
        return self.fixed_hold_s or 2 * lease_s // 3 + 1

    @property
    def return_aim(self):
        is_join = self.victim is Victim.NODE and self.signal is not SIGSTOP
        return Aim.PLANNED if is_join else self.aim


EVENTS = {
    "node-term": Event(Victim.NODE, SIGTERM, Aim.PLANNED, 5),
    "node-kill": Event(Victim.NODE, SIGKILL, Aim.LOST_NODE, None),
    "node-stop": Event(Victim.NODE, SIGSTOP, Aim.LOST_NODE, None),
    "broker-term": Event(Victim.BROKER, SIGTERM, Aim.LOST_BROKER, 5),
    "broker-kill": Event(Victim.BROKER, SIGKILL, Aim.LOST_BROKER, None),
    "broker-stop": Event(Victim.BROKER, SIGSTOP, Aim.LOST_BROKER, None),
    "no-kafka": Event(Victim.ALL_BROKERS, SIGSTOP, Aim.NO_KAFKA, 120),
}


class Machines:
    """The nodes and brokers of the region under test."""

    def __init__(self, region):
        self._region, self._kafka = region, region.broker

    async def nodes(self):
        """Return the nodes, with the leader of the keys first."""
        (group,) = (await get_json(self._region.url, "/consensus"))["groups"]
        return sorted(self._region.nodes, key=lambda node: node.name != group["leader"])

    async def coordinator(self):
        """Return the broker that coordinates the nodes' group."""
        # A new client, because one that has seen the coordinator restart can time out.
        admin = StockKafka(self._kafka.bootstrap).admin
        (answer,) = admin.describe_consumer_groups([group_of(self._region.name)]).values()
        group = await asyncio.to_thread(answer.result, TIMEOUT_S)
        return self._kafka.brokers[group.coordinator.id - 1]

    async def choose(self, victim):
        """Return the servers whose loss hurts most."""
        match victim:
            case Victim.NODE:
                return (await self.nodes())[:1]
            case Victim.BROKER:
                await self._kafka.elect_preferred_leaders()
                broker = await self.coordinator()
                await self._kafka.prefer(broker)
                await self._kafka.elect_preferred_leaders()
                admin = StockKafka(self._kafka.bootstrap).admin
                metadata = await asyncio.to_thread(admin.list_topics, LOG, TIMEOUT_S)
                assert metadata.topics[LOG].partitions[0].leader == broker.number
                return [broker]
            case Victim.ALL_BROKERS:
                return self._kafka.brokers

    def strike(self, servers, signal):
        for server in servers:
            os.kill(server.process.pid, signal)

    async def wait_for_exit(self, servers, signal):
        if signal is not SIGSTOP:
            for server in servers:
                await asyncio.wait_for(on_server_loop(server.process.wait()), GRACE_S)

    async def restore(self, servers, signal):
        """Bring servers back, and wait until they do their share again."""
        nodes = self._region.nodes
        for server in servers:
            if signal is SIGSTOP:
                os.kill(server.process.pid, SIGCONT)
            elif server in nodes:
                await self._region.start_node(nodes.index(server))
            else:
                await on_server_loop(server.start())
        if servers[0] not in nodes:
            await self._kafka.wait_for_all()
            await self._kafka.settle()
            await self._kafka.elect_preferred_leaders()
        await self.wait_for_shares()

    async def wait_for_shares(self):
        await until(self._do_nodes_share, 600, "both nodes to hold their partitions")

    async def _do_nodes_share(self):
        await pause_s(0.5)
        statuses = [await get_json(node.url, "/status") for node in self._region.nodes]
        shares = [status["ownership"]["holds"] for status in statuses]
        is_complete = sum(map(len, shares)) == len(statuses[0]["ownership"]["owners"])
        return is_complete and all(shares) and all(status["is_ready"] for status in statuses)
