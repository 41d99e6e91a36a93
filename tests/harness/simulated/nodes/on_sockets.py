"""A `World` in real time and on real ports, for clients in other processes.

Kafka and its group stay in memory. Nodes can be stopped and regions cut off, but nothing can be
killed or paused, and a seed repeats nothing.
"""

import asyncio
import contextlib
import socket
import tempfile
from collections import defaultdict
from pathlib import Path
from unittest.mock import patch

import aiohttp
from faust.tables.manager import TableManager

from connectors.embedded.host import LOOPBACK, free_port
from tests.harness.simulated.nodes import seams
from tests.harness.simulated.nodes.node import Node
from tests.harness.simulated.nodes.world import Region, World, merged
from tests.harness.virtual_time import OWNER


class SocketNode(Node):
    def kill(self):
        """Note that it has stopped."""
        assert self.error or self._stop.is_set(), "only a simulated process can be killed"
        self.is_killed = True


class SocketRegion(Region):
    node_class = SocketNode

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.link_ports = defaultdict(free_port)  # by slot
        self._web_ports = defaultdict(free_port)

    @property
    def link_addresses(self):
        return [f"{LOOPBACK}:{self.link_ports[slot]}" for slot in range(self.node_count)]

    @property
    def urls(self):
        return [f"http://{LOOPBACK}:{self._web_ports[slot]}" for slot in range(self.node_count)]

    def _file(self, slot):
        web = {"bind": LOOPBACK, "port": self._web_ports[slot]}
        link = {"listen": f"{LOOPBACK}:{self.link_ports[slot]}"} if self.peers else {}
        return merged(super()._file(slot), {"web": web, "link": link})


class SocketWorld(World):
    """A cut ends the links between two regions, and refuses new ones."""

    region_class = SocketRegion

    async def __aenter__(self):
        self._dialled = defaultdict(list)  # sockets of links, by pair of subnets
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        for replacement in (*seams._kafka(), *seams._process(), *seams._slower(self._rare)):
            self.enter_context(replacement)
        # Faust waits a second for tables, and a node has none.
        self.enter_context(patch.object(TableManager, "sleep", lambda *_: asyncio.sleep(0)))
        self.enter_context(self._cuttable_links())
        self.enter_context(self._watching_logs())
        self.push_async_callback(self._end)
        connector = aiohttp.TCPConnector(limit=0, force_close=True)
        self.http = await self.enter_async_context(aiohttp.ClientSession(connector=connector))
        self.callback(self.check)
        return self

    def update_paths(self):
        for pair in self._cuts:
            for connection in self._dialled.pop(pair, ()):
                with contextlib.suppress(OSError):
                    connection.shutdown(socket.SHUT_RDWR)

    def _cuttable_links(self):
        loop = asyncio.get_running_loop()
        connect = loop.sock_connect

        async def connect_unless_cut(connection, address):
            await connect(connection, address)
            for target in self:
                if address[1] in target.link_ports.values():
                    self._dialled[OWNER.get().region.subnet, target.subnet].append(connection)
            self.update_paths()

        return patch.object(loop, "sock_connect", connect_unless_cut)

    async def _end(self):
        self.has_ended = True
        await asyncio.gather(*(node.stop() for node in self.lives))
