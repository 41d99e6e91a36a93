"""Two regions and an edge in their namespaces, with their Kafkas and HTTP ports at hand."""

import asyncio
import contextlib
import socket
from collections.abc import Coroutine
from functools import partial
from pathlib import Path
from typing import Any, Final

from benchmarks.edge.network import EDGE_ADDRESS, EdgeNetwork
from benchmarks.overloads.site import PARTITION_COUNT
from benchmarks.state_rates.regions import ORIGIN, PEER, state_config_of
from benchmarks.wan.emulator import A_ADDRESS
from benchmarks.wan.regions import SideLoop
from connectors.embedded.host import LOOPBACK, free_port
from dwcp.demo.cluster import ClusterSettings, DemoCluster, DemoRegion
from dwcp.demo.node import NodeProcess
from schemas.addresses import DIALS_IN, join_address, split_address

HUB: Final = ORIGIN
EDGE: Final = PEER  # the overloads' users send all features to this one
THIRD: Final = "ap-south"
_NODE_COUNTS: Final = {HUB: 2, EDGE: 2, THIRD: 1}


class EdgeCluster(DemoCluster):
    """A mesh. The edge reaches the hub's nodes only through a balancer, and nobody reaches it.

    The users run outside the namespaces, and reach each Kafka and HTTP port through a forwarder.
    """

    def __init__(self, network: EdgeNetwork, folder: Path) -> None:
        config = {"state": state_config_of(None)}
        super().__init__(
            ClusterSettings(
                tuple(_NODE_COUNTS), folder, partition_count=PARTITION_COUNT, node_config=config
            )
        )
        self._network = network
        self._sides = {side: SideLoop(network, side) for side in ("a", "b")}
        self._forwarders: list[tuple[DemoRegion, asyncio.Server]] = []
        for name, region in self.regions.items():
            host = EDGE_ADDRESS if name == EDGE else A_ADDRESS
            region.web = {}
            region.nodes = [
                NodeProcess(f"{name}-{number}", region.folder / f"node-{number}", host=host)
                for number in range(1, _NODE_COUNTS[name] + 1)
            ]

    async def start(self) -> None:
        """Start all regions."""
        hub, edge, third = (self.regions[name] for name in (HUB, EDGE, THIRD))
        port = free_port()
        self._network.balance(port, [node.link_port for node in hub.nodes])
        edge.peers = {HUB: [join_address(A_ADDRESS, port)], THIRD: [third.nodes[0].link_address]}
        hub.peers = {EDGE: [DIALS_IN], THIRD: [third.nodes[0].link_address]}
        third.peers = {EDGE: [DIALS_IN], HUB: [hub.nodes[0].link_address]}
        self._issue_certificates()
        regions = self.regions.values()
        await asyncio.gather(*(self._in(region, region.restart()) for region in regions))
        for region in regions:
            web_ports = [node.web_port for node in region.nodes]
            for port in (split_address(region.broker.bootstrap)[1], *web_ports):
                outside = socket.create_server((LOOPBACK, port))
                serving = asyncio.start_server(partial(_forward, port), sock=outside)
                self._forwarders.append((region, await self._in(region, serving)))

    async def kill_and_restart(self, name: str) -> None:
        """Kill the second node of a region with SIGKILL, and start it again as systemd would."""
        region = self.regions[name]

        async def replace() -> None:
            region.nodes[1].kill()
            await region.nodes[1].stop()
            await region.start_node(1)

        await self._in(region, replace())

    async def stop(self) -> None:
        """Stop everything."""
        await asyncio.gather(*(self._in(region, region.stop()) for region in self.regions.values()))
        for region, server in self._forwarders:
            await self._in(region, _close(server))
        for side in self._sides.values():
            side.close()

    async def _in(self, region: DemoRegion, work: Coroutine[Any, Any, Any]) -> Any:
        side = self._sides["b" if region.name == EDGE else "a"]
        return await asyncio.wrap_future(side.submit(work))


async def _close(server: asyncio.Server) -> None:
    server.close()


async def _forward(port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Carry a connection from outside to the same port inside this thread's namespace."""
    with contextlib.closing(writer), contextlib.suppress(OSError):
        inner_reader, inner_writer = await asyncio.open_connection(LOOPBACK, port)
        await asyncio.gather(_copy(reader, inner_writer), _copy(inner_reader, writer))


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.closing(writer), contextlib.suppress(OSError):
        while data := await reader.read(1 << 16):
            writer.write(data)
            await writer.drain()
