"""Keeps a session with a peer for ever: at a listed address, or with a node that the peer named.

A second session with a node would end the first. So once there is one, a connection asks which node
it has reached before it says HELLO.
"""

import asyncio
import contextlib
import time
from typing import Final

import structlog

from connectors.retries import backoff_s
from connectors.timing import first_of
from schemas.access_errors import TlsError
from schemas.errors import DwcpError, NodeUnreachedError, PeerRefusedError, first_error
from schemas.safe_text import safe_text
from streams.links.io.better_path import wait_until_better
from streams.links.io.outbound import OutboundLink
from streams.links.io.outbound_settings import LinkSession, OutboundSettings
from transport.aio.wire import Wire
from transport.amst.path_choice import PathTrial

log = structlog.get_logger(__name__)

REFUSED_S: Final = 5.0  # an operator has to act
CLOSE_S: Final = 10.0  # threads end, and the peer reads our goodbye
HEAD_START_S: Final = 0.5  # of each address that may lead to a node, over the next


async def run_sender(outgoing: OutboundSettings) -> None:
    """Ship our log to one address or node, and reconnect until cancelled."""
    status = outgoing.status
    failures = 0
    trial = PathTrial()
    while True:
        began = time.monotonic()
        try:
            await (_serve_node(outgoing) if status.is_learned else _serve_address(outgoing, trial))
        except* DwcpError as group:
            error = first_error(group)
            is_refused = isinstance(error, PeerRefusedError | TlsError)
            text = f"{error.reason}: {safe_text(error)}"
            if text != status.error:  # said once, not at every attempt
                report = log.error if is_refused else log.warning
                report("link.down", peer=status.peer, error=text)
            status.note_failure("refused" if is_refused else "down", text)
            status.refusal = error.reason_code if isinstance(error, PeerRefusedError) else ""
        if time.monotonic() - began > outgoing.settings.silence_ms / 1_000:
            failures = 0
        failures += 1
        await asyncio.sleep(REFUSED_S if status.state == "refused" else backoff_s(failures))


async def _serve_node(outgoing: OutboundSettings) -> None:
    """Open a session by whichever address leads to the node, and ship."""
    status = outgoing.status
    status.address, wire = await _find_node(outgoing)
    await _ship(outgoing, wire, status.node_id)


async def _find_node(outgoing: OutboundSettings) -> tuple[str, Wire]:
    """Try all addresses side by side, because a node's own may be silent from here."""
    status = outgoing.status
    addresses = outgoing.links.addresses_of(status.node_id)
    hits: list[tuple[str, Wire]] = []
    errors: dict[str, str] = {}

    async def search(address: str, delay_s: float) -> None:
        await asyncio.sleep(delay_s)
        try:
            hits.append((address, await outgoing.finder(address).connect(status.node_id)))
        except DwcpError as error:
            errors[address] = f"{address}: {str(error).removeprefix(address).lstrip(': ')}"
        else:
            for task in searches:
                task.cancel()

    try:
        async with asyncio.TaskGroup() as tasks:
            searches = [
                tasks.create_task(search(address, rank * HEAD_START_S))
                for rank, address in enumerate(addresses)
            ]
        if hits:
            return hits.pop()
    finally:
        for _, wire in hits:
            wire.close()
    raise NodeUnreachedError("; ".join(errors[address] for address in addresses))


async def _ship(outgoing: OutboundSettings, wire: Wire, node_id: str) -> None:
    with contextlib.closing(wire):  # the session may be cancelled before it has begun
        await _run_to_the_end(OutboundLink(outgoing, wire, node_id), outgoing.moves.next())


async def _serve_address(outgoing: OutboundSettings, trial: PathTrial) -> None:
    """Be a path of a session that stands, or open one and ship."""
    links, status = outgoing.links, outgoing.status
    opened_before, node_id = links.opened_count, ""
    # Asking first also keeps a silent proxy from holding `links.opening` against other addresses.
    if len(links.listed) > 1 or any(session.reached.node_id for session in links.sessions):
        wire, node_id = await outgoing.finder(status.address).connect_any()
        if node_id and not links.sessions_with(node_id):
            await _ship(outgoing, wire, node_id)
            return
        wire.close()
    joined = await links.join(status.address, node_id)
    if joined is None:
        if links.opened_count == opened_before:
            await _run_to_the_end(OutboundLink(outgoing), outgoing.moves.next())
        return
    status.become_path(joined.status.node, node_id)
    links.on_change()
    try:
        is_better = await wait_until_better(joined, status.address, trial)
    except asyncio.CancelledError:
        joined.stop("an address is no longer used")  # the session would go on dialling it
        raise
    if is_better:
        trial.note_move(time.monotonic())
        await _take_over(outgoing, joined)
    else:
        status.state = "connecting"


async def _take_over(outgoing: OutboundSettings, former: LinkSession) -> None:
    """Replace a session by one at our address. Connecting first keeps us ahead of its sender."""
    status, node_id = outgoing.status, former.reached.node_id
    wire = await outgoing.finder(status.address).connect(node_id)
    with contextlib.closing(wire):
        if former.ended.is_set() or former.is_needed:
            return
        log.info("path.better", peer=status.peer, path=status.address)
        former.stop("the link moves to a better path")
        await former.ended.wait()
        await _ship(outgoing, wire, node_id)


async def _run_to_the_end(shipping: OutboundLink, moved: asyncio.Event) -> None:
    """Run a session; when our partitions move, or we are cancelled, it ends in order first."""
    running = asyncio.ensure_future(shipping.run())
    try:
        await first_of(running, moved.wait())
    finally:
        try:
            text = "partitions moved" if moved.is_set() else "the node stops"
            if not running.done() and shipping.stop(text):
                await asyncio.wait((running,), timeout=shipping.drain_s + CLOSE_S)
        finally:
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)
