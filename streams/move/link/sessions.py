"""The open sessions to other regions' nodes."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from connectors.timing import wait_for_event
from schemas.errors import MoveError
from schemas.ids import NAME_SUFFIX
from streams.move import status
from streams.move.link.session import MoveLink
from streams.move.status import MoveOrder, MoveStatus

WaitForLink = Callable[[], Awaitable[MoveLink]]

_DRY_RUN_WAIT_S: Final = 2.0  # a link shows as up a moment before it takes moves
_LISTED_AGAIN_S: Final = 1.0  # a listed address may join a session that is already open


def is_named(link: MoveLink, node: str) -> bool:
    """Tell whether an order for this node, or for any if it is empty, may use a session."""
    return node in ("", link.node) or link.node.startswith(node + NAME_SUFFIX)


class Sessions:
    """Finds the one that an order needs. Its methods raise `MoveError` if several fit."""

    def __init__(self) -> None:
        self._links: dict[tuple[str, str], MoveLink] = {}
        self._came = asyncio.Event()

    def add(self, peer: str, link: MoveLink) -> None:
        """Note that a session is open."""
        self._links[peer, link.node] = link
        self._came.set()

    def remove(self, peer: str, link: MoveLink) -> None:
        """Note that a session has ended."""
        if self._links.get((peer, link.node)) is link:
            del self._links[peer, link.node]

    def find(self, order: MoveOrder) -> MoveLink | None:
        """Return the session with the order's node, or with the listed one if it names none."""
        found = [
            link for link in self.named(order.to, order.node) if order.node or link.is_listed()
        ]
        if len(found) > 1:
            names = ", ".join(sorted(link.node for link in found))
            raise MoveError(f"{order.to} has several nodes, choose one: {names}")
        return found[0] if found else None

    async def wait(self, order: MoveOrder) -> MoveLink:
        """Wait for that session."""
        while (link := self.find(order)) is None:
            await self.wait_for_new(_LISTED_AGAIN_S)
        return link

    async def wait_for_new(self, timeout_s: float) -> None:
        """Sleep, but wake when a session opens."""
        self._came.clear()
        await wait_for_event(self._came, timeout_s)

    async def reach(self, move: MoveStatus, wait: WaitForLink | None = None) -> MoveLink:
        """Wait for a move's session, and show that. A dry run waits only briefly."""
        order = move.order
        absence = f"{order.node or order.to} is not connected"
        if not order.node and not all(link.is_listed() for link in self.named(order.to, "")):
            absence = f"the listed node of {order.to} is not connected, and no other was chosen"
        before = move.state
        move.state, move.reason = status.WAITING, absence
        try:
            async with asyncio.timeout(_DRY_RUN_WAIT_S if move.options.dry_run else None):
                link = await (wait() if wait else self.wait(order))
        except TimeoutError as error:
            raise MoveError(f"{absence}: see `dwcp status`") from error
        move.state, move.reason = before, ""
        return link

    def named(self, region: str, node: str) -> list[MoveLink]:
        """Return the sessions that `is_named` allows."""
        there = [link for (to, _), link in self._links.items() if to == region]
        return [link for link in there if is_named(link, node)]
