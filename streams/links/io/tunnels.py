"""Conversations with regions that are not neighbours, passed along hop by hop.

A tunnel follows a fixed path of sessions and closes when one of them ends. Regions on the way can
read and change what it carries, so each of them must be trusted by the ones next to it.
"""

import asyncio
import contextlib
import itertools
import json
from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import TYPE_CHECKING, Any, Final

from schemas.errors import DwcpError, LinkClosedError, LinkError, MalformedMessageError
from schemas.registry import Record
from schemas.safe_text import safe_text
from transport.frame import FrameType

if TYPE_CHECKING:  # a node that only mirrors loads no sessions
    from streams.links.channel import Port

TUNNELS_MAX: Final = 4_096  # of one session
UNREAD_BYTES_MAX: Final = 32 << 20  # of one tunnel; its reader does not wait for anything else
# Their callers may keep a tunnel open for ever, and go on with a new one when it closes.
STANDING_SERVICES: Final = frozenset({"mirror", "service-log-watch", "state offsets"})


class Tunnel:
    """One end of one hop.

    Attributes:
        path: The regions from the caller to the far end.
        partition: The state partition that every node on the way holds, if that matters.
    """

    def __init__(self, table: "TunnelTable", number: int, opening: Record) -> None:
        self.service: str = opening["service"]
        self.path: tuple[str, ...] = tuple(opening["path"])
        self.partition: int | None = opening["partition"]
        self._table = table
        self._number = number
        self._unread: asyncio.Queue[bytes | LinkClosedError] = asyncio.Queue()
        self._unread_bytes = 0

    def send(self, body: bytes) -> None:
        """Send a message; dropped if the tunnel is closed."""
        if self._number in self._table.open_tunnels:
            self._table.send({"id": self._number, "body": body})

    async def receive(self) -> bytes:
        """Wait for a message; raises `LinkClosedError`, once, after the last."""
        body = await self._unread.get()
        if isinstance(body, LinkClosedError):
            raise body
        self._unread_bytes -= 1 + len(body)
        return body

    async def receive_json(self, timeout_s: float) -> Any:
        """Wait for a message in JSON; raises `LinkClosedError` or `MalformedMessageError`."""
        try:
            async with asyncio.timeout(timeout_s):
                return json.loads(await self.receive())
        except TimeoutError:
            raise LinkClosedError(f"no answer within {timeout_s:g} s") from None
        except ValueError as error:
            raise MalformedMessageError(f"the answer of {self.path[-1]}: {error}") from error

    def close(self, reason: str = "the conversation is over") -> None:
        """Close both ends."""
        if self._number in self._table.open_tunnels:
            self.on_closed(reason)
            self._table.send({"id": self._number, "closed": reason})

    def on_body(self, body: bytes) -> None:
        """Take a message from the session."""
        self._unread_bytes += 1 + len(body)
        if self._unread_bytes > UNREAD_BYTES_MAX:
            self.close(f"more than {UNREAD_BYTES_MAX:,} bytes are unread")
        else:
            self._unread.put_nowait(body)

    def on_closed(self, reason: str) -> None:
        """Take note that the other end, or the session, is gone."""
        self._table.open_tunnels.pop(self._number, None)
        self._unread.put_nowait(LinkClosedError(reason))


class TunnelTable:
    """The tunnels of one session. Its listener opens them, its dialler accepts them."""

    def __init__(self, port: "Port") -> None:
        self.port = port
        self.open_tunnels: dict[int, Tunnel] = {}
        self._numbers = itertools.count()

    @property
    def has_requests(self) -> bool:
        """Whether the session's end would fail a request, such as a log's takeover."""
        return any(tunnel.service not in STANDING_SERVICES for tunnel in self.open_tunnels.values())

    def open(self, opening: Record) -> Tunnel:
        """Open a tunnel to the session's peer."""
        number = next(self._numbers)
        tunnel = self.open_tunnels[number] = Tunnel(self, number, opening)
        self.send({"id": number, "opening": opening})
        return tunnel

    def send(self, record: Record) -> None:
        """Send a `GossipTunnel`. If this session is broken, it ends by itself."""
        with contextlib.suppress(LinkError):
            self.port.send(FrameType.GOSSIP, {"tunnels": [record]})

    def on_record(self, record: Record) -> Tunnel | None:
        """Handle a `GossipTunnel`; returns the tunnel if it opens one."""
        number = record["id"]
        if (tunnel := self.open_tunnels.get(number)) is not None:
            if record["body"] is not None:
                tunnel.on_body(record["body"])
            if record["closed"] is not None:
                tunnel.on_closed(record["closed"])
        elif record["opening"] is not None:
            tunnel = self.open_tunnels[number] = Tunnel(self, number, record["opening"])
            if len(self.open_tunnels) <= TUNNELS_MAX:
                return tunnel
            tunnel.close(f"{TUNNELS_MAX} tunnels are open")
        return None

    def close(self) -> None:
        """Close all tunnels: the session has ended."""
        for tunnel in list(self.open_tunnels.values()):
            tunnel.on_closed(f"the link with {self.port.peer} ended")


Service = Callable[[Tunnel], Awaitable[None]]


class Tunnels:
    """Opens, forwards and serves the tunnels of one node.

    Args:
        region: Ours.
        trusts: Whether a neighbour may speak for other regions.
        path_to: The hops to a region for a partition, nearest first; empty if none is known.

    Attributes:
        services: What answers here, by name.
        tables: Of the inbound sessions.
    """

    def __init__(
        self,
        region: str,
        trusts: Callable[[str], bool],
        path_to: Callable[[str, int | None], Sequence[str]],
    ) -> None:
        self.services: dict[str, Service] = {}
        self.tables: list[TunnelTable] = []
        self._region = region
        self._trusts = trusts
        self._path_to = path_to
        self._excluded: Collection[str] = ()
        self._served: list[Tunnel] = []

    def exclude(self, regions: Collection[str]) -> None:
        """Close and refuse our tunnels with these regions, which neighbours may still admit."""
        if regions == self._excluded:
            return
        self._excluded = regions
        opened = [tunnel for table in self.tables for tunnel in table.open_tunnels.values()]
        for tunnel in (*opened, *self._served):
            try:
                self._check_ends(tunnel.path)
            except LinkClosedError as error:
                tunnel.close(safe_text(error))

    def open(self, region: str, service: str, partition: int | None = None) -> Tunnel:
        """Open a tunnel to a region; raises `LinkClosedError` if there is no way."""
        hops = self._path_to(region, partition)
        if not hops:
            raise LinkClosedError(f"no route to {region}")
        return self._open_next(service, (self._region, *hops), partition)

    async def ask(self, region: str, service: str, partition: int, timeout_s: float) -> Any:
        """Return the JSON that a service of another region answers with.

        Raises:
            DwcpError: No answer came; it says where the way ended.
        """
        with contextlib.closing(self.open(region, service, partition)) as tunnel:
            return await tunnel.receive_json(timeout_s)

    async def serve(self, tunnel: Tunnel, peer: str) -> None:
        """Answer a tunnel that a neighbour opened, or pass it on. Errors go to its caller."""
        self._served.append(tunnel)
        try:
            await self._serve(tunnel, peer)
        except* DwcpError as group:
            tunnel.close(safe_text(group.exceptions[0]))
        finally:
            self._served.remove(tunnel)
            tunnel.close()

    async def _serve(self, tunnel: Tunnel, peer: str) -> None:
        path = tunnel.path
        if (peer, self._region) not in itertools.pairwise(path) or len(set(path)) < len(path):
            raise MalformedMessageError(f"{self._region} is not the next hop of {path}")
        self._check_ends(path)
        if peer != path[0]:
            self._check_trust(peer)
        if path[-1] == self._region:
            if tunnel.service not in self.services:
                raise LinkClosedError(f"{tunnel.service} is off in {self._region}")
            await self.services[tunnel.service](tunnel)
            return
        with contextlib.closing(self._open_next(tunnel.service, path, tunnel.partition)) as onward:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(_copy(tunnel, onward))
                tasks.create_task(_copy(onward, tunnel))

    def _open_next(self, service: str, path: tuple[str, ...], partition: int | None) -> Tunnel:
        neighbour = path[path.index(self._region) + 1]
        if neighbour != path[-1]:
            self._check_trust(neighbour)
        for table in self.tables:
            if table.port.peer == neighbour and partition in (None, *table.port.partitions):
                return table.open({"service": service, "path": [*path], "partition": partition})
        raise LinkClosedError(f"{self._region} has no link from {neighbour}")

    def _check_ends(self, path: Sequence[str]) -> None:
        ends = (path[0], path[-1])
        for region in ends:
            if region in self._excluded and self._region in ends:
                raise LinkClosedError(f"{self._region} has left or evicted {region}")

    def _check_trust(self, neighbour: str) -> None:
        if not self._trusts(neighbour):
            raise LinkClosedError(
                f"{self._region} does not let {neighbour} forward: set gossip.enabled there"
            )


async def _copy(source: Tunnel, target: Tunnel) -> None:
    while True:
        target.send(await source.receive())
