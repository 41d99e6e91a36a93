"""A TCP proxy before a node's link port. It takes all bytes, whatever becomes of them."""

import asyncio
import contextvars
from collections import deque
from unittest.mock import patch

from tests.harness.network import Path
from tests.harness.simulated.nodes.world import LINK_PORT

_PACKET_BYTES = 1_500


class Proxy:
    """Make it in an open world, before the peers start: they then list its address.

    Attributes:
        path: Its delay, in both directions.
        bytes_per_s: Towards the node, shared equally by the connections; None for no limit.
        doomed_count: So many of the next connections are lost after their first message.
        connections: The dialler's end of each, and the node's.
        taken_bytes: From diallers.
    """

    def __init__(self, region, delay_ms=25):
        self.path = Path(delay_ms, 1, 0, split_share=0)
        self.bytes_per_s = None
        self.doomed_count = self.taken_bytes = 0
        self.connections = {}
        self._place = (f"{region.subnet}.{200 + len(region.listed)}", LINK_PORT)
        self._target = (f"{region.subnet}.1", LINK_PORT)
        self.address = "{}:{}".format(*self._place)
        self._network = region.world.network
        self._queues = {}
        self._loop = asyncio.get_running_loop()
        self._connect = self._loop.sock_connect
        region.world.enter_context(patch.object(self._loop, "sock_connect", self._route))
        region.world.callback(self.heal)
        region.listed = [*region.listed, self.address]

    def cut(self):
        self.path.is_cut = True

    def heal(self):
        self.bytes_per_s = None
        self._network.reopen(self.path)

    def lose(self, near, *, forward=True, backward=True):
        """Drop all that a connection carries from now on, its end too."""
        for end in [near] * forward + [self.connections[near]] * backward:
            end.out.send = lambda _: None

    async def _route(self, near, place):
        if place != self._place:
            return await self._connect(near, place)
        await self._connect(near, self._target)
        far = self.connections[near] = dict(self._network.connections)[near]
        near.out.path = far.out.path = self.path
        deliver = near.out.send

        is_doomed = self.doomed_count > 0
        self.doomed_count -= is_doomed

        def take(piece):
            self._forward(deliver, piece)
            if is_doomed:
                self.lose(near, backward=False)

        near.out.send = take
        return None

    def _forward(self, deliver, piece):
        packets = [piece]
        if isinstance(piece, bytes):
            self.taken_bytes += len(piece)
            packets = [piece[at : at + _PACKET_BYTES] for at in range(0, len(piece), _PACKET_BYTES)]
        if not self._queues:
            if self.bytes_per_s is None:
                deliver(piece)
                return
            self._plan(0)
        self._queues.setdefault(deliver, deque()).extend(packets)

    def _plan(self, size_bytes):
        delay_s = size_bytes / self.bytes_per_s if self.bytes_per_s else 0
        self._loop.call_later(delay_s, self._serve_next, context=contextvars.Context())

    def _serve_next(self):
        deliver = next(iter(self._queues))
        queue = self._queues.pop(deliver)
        deliver(packet := queue.popleft())
        if queue:
            self._queues[deliver] = queue
        if self._queues:
            self._plan(len(packet) if isinstance(packet, bytes) else 0)
