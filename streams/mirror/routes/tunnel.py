"""Mirrors consensus logs and encryption keys from regions that have no link with us.

The ordinary mirror session runs through a tunnel across the regions in between. They store
nothing, so positions remain the source's offsets and a change of route repeats no record.
"""

import asyncio
import contextlib
from collections.abc import Callable, Collection
from functools import partial
from typing import Final

from connectors.retries import Retries
from connectors.timing import ROUND_ERRORS
from schemas.errors import DwcpError, MalformedMessageError
from schemas.registry import Record, decode_bare, encode_bare
from streams.links.tunnel import Tunnel
from streams.mirror.mirror import Mirror
from streams.mirror.protocol.messages import SourceNode
from streams.mirror.rules.naming import is_control
from streams.mirror.source.session import MirrorSource
from streams.mirror.target.upstream import Upstream
from transport.amst.traffic import Traffic
from transport.session.control import MIRROR_FLOWS, MIRROR_UNIT_BYTES_MAX

SERVICE: Final = "mirror"
CAPABILITIES: Final[frozenset[str]] = frozenset()  # part of the service: others need another name
PIECE_BYTES: Final = 1 << 18
WATCH_S: Final = 1.0
_MESSAGES: Final = 0  # in place of a flow
_TRAFFIC_OF: Final = {flow: traffic for traffic, flow in MIRROR_FLOWS.items()}


async def serve(mirror: Mirror, tunnel: Tunnel) -> None:
    """Be the source for the region that opened a tunnel, until that closes."""
    target, *transit, _ = tunnel.path

    def submit(traffic: Traffic, unit: bytes) -> None:
        _send(tunnel, MIRROR_FLOWS[traffic], unit)

    link = (partial(_send_record, tunnel, "MirrorAnswer"), submit)
    begun: asyncio.Queue[MirrorSource] = asyncio.Queue()
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(
            mirror.ship(target, link, begun.put_nowait, CAPABILITIES, transit=transit)
        )
        source = await begun.get()
        while True:
            _, payload = await _receive(tunnel)
            source.on_request(decode_bare("MirrorRequest", payload, CAPABILITIES))


async def take_from_distant(
    mirror: Mirror,
    distant_regions: Callable[[], Collection[str]],
    open_tunnel: Callable[[str, str], Tunnel],
) -> None:
    """Keep a tunnel to each distant region whose control topics we want; until cancelled."""
    running: dict[str, asyncio.Task[None]] = {}
    async with asyncio.TaskGroup() as tasks:
        while True:
            wanted = {
                region
                for region in distant_regions()
                if any(is_control(rule.topic) for rule in mirror.rules.of(region))
            }
            for region in running.keys() - wanted:
                running.pop(region).cancel()
            for region in wanted - running.keys():
                running[region] = tasks.create_task(_keep_taking(mirror, region, open_tunnel))
            await asyncio.sleep(WATCH_S)


async def _keep_taking(
    mirror: Mirror, region: str, open_tunnel: Callable[[str, str], Tunnel]
) -> None:
    async def take() -> None:
        with contextlib.closing(open_tunnel(region, SERVICE)) as tunnel:
            await _take(mirror, region, tunnel)

    errors = (DwcpError, *ROUND_ERRORS)
    retries = Retries("mirror.tunnel_closed", on=errors, has_own_status=True, source=region)
    await retries.repeat(take, WATCH_S)


async def _take(mirror: Mirror, region: str, tunnel: Tunnel) -> None:
    node = SourceNode(region, "", CAPABILITIES, is_fallback=True, is_tunnelled=True)
    begun: asyncio.Queue[Upstream] = asyncio.Queue()
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(
            mirror.take(node, partial(_send_record, tunnel, "MirrorRequest"), begun.put_nowait)
        )
        upstream = await begun.get()
        while True:
            flow, payload = await _receive(tunnel)
            if flow in _TRAFFIC_OF:
                upstream.on_unit(_TRAFFIC_OF[flow], payload)
            else:
                upstream.on_answer(decode_bare("MirrorAnswer", payload, CAPABILITIES))


def _send_record(tunnel: Tunnel, name: str, record: Record) -> None:
    _send(tunnel, _MESSAGES, encode_bare(name, record, CAPABILITIES))


def _send(tunnel: Tunnel, flow: int, payload: bytes) -> None:
    """Send in pieces. Each begins with the flow, and with 1 if it is the last."""
    for start in range(0, len(payload), PIECE_BYTES):
        end = start + PIECE_BYTES
        tunnel.send(bytes((flow, end >= len(payload))) + payload[start:end])


async def _receive(tunnel: Tunnel) -> tuple[int, bytes]:
    payload = bytearray()
    while len(payload) <= MIRROR_UNIT_BYTES_MAX:
        piece = await tunnel.receive()
        payload += piece[2:]
        if piece[1:2] == b"\1":
            return piece[0], bytes(payload)
    raise MalformedMessageError(f"a unit of more than {MIRROR_UNIT_BYTES_MAX:,} bytes")
