"""A region that can only dial out, and the certificates that its links need."""

import asyncio
import time
from types import SimpleNamespace
from unittest.mock import patch

from schemas.addresses import DIALS_IN
from tests.harness.certs import CLUSTER, Certificates
from tests.harness.simulated.nodes.world import LINK_PORT
from tests.harness.virtual_time import OWNER
from transport.aio.tls import identity_uri
from transport.aio.wire import Wire

_FOR_EVER_MS = 10**9


def certify(world):
    """Give all regions `link.tls`. Virtual sockets speak none, so each end only says its name."""
    certificates = Certificates(world.folder / "certs")
    world.enter_context(patch.object(Wire, "shake_hands", _exchange_names))
    for region in world:
        files = certificates.files(region.name)
        tls = {"ca": files.ca, "cert": files.cert, "key": files.key}
        region.configure(cluster=CLUSTER, link={"plain": False, "tls": tls})


async def _exchange_names(wire, _context, *, is_server):
    ours = identity_uri(CLUSTER, OWNER.get().config.region).encode() + b"\n"
    if not is_server:
        wire.write(ours)
    theirs = b""
    while not theirs.endswith(b"\n"):
        theirs += await wire.read()
    if is_server:
        wire.write(ours)
    names = {"subjectAltName": [("URI", theirs.decode().strip())]}
    return SimpleNamespace(getpeercert=lambda: names)


class Nat:
    """Make it in an open world, before the peers start: they then mark the region `dials-in`.

    Attributes:
        dropped_count: Attempts of other regions to connect to it, on any port.
    """

    def __init__(self, region):
        self.region = region
        self.dropped_count = 0
        self._mapped = {}  # each connection's inner end, and when that last sent
        self._network = region.world.network
        loop = asyncio.get_running_loop()
        self._connect = loop.sock_connect
        region.world.enter_context(patch.object(loop, "sock_connect", self._route))
        region.listed = [DIALS_IN]

    @property
    def open_count(self):
        """How many of the region's connections to link ports are open."""
        return len(set(self._mapped).intersection(self._network.sockets.values()))

    def forget(self, idle_s=0):
        """Drop all that travels on connections that were idle so long, and tell neither end."""
        for inner, outer in self._network.connections:
            if inner in self._mapped and self._mapped[inner] <= time.monotonic() - idle_s:
                inner.stall(_FOR_EVER_MS)
                outer.stall(_FOR_EVER_MS)

    def _map(self, inner):
        send = inner.send

        def send_and_note(data):
            self._mapped[inner] = time.monotonic()
            return send(data)

        self._mapped[inner], inner.send = time.monotonic(), send_and_note

    async def _route(self, near, place):
        source = getattr(near.owner, "region", None)  # the test itself has none
        is_inside = place[0].startswith(f"{self.region.subnet}.")
        if is_inside and source not in (None, self.region):
            self.dropped_count += 1
            await asyncio.Future()
        if source is self.region and place[1] == LINK_PORT:
            self._map(near)
        await self._connect(near, place)
