"""The open sessions to other regions' nodes."""

import asyncio
import contextlib
import uuid
from typing import Final

from schemas.errors import MoveError
from schemas.ids import NAME_SUFFIX
from streams.move import status
from streams.move.link.session import Conversation, MoveLink
from streams.move.status import MoveOrder, MoveStatus

_DRY_RUN_WAIT_S: Final = 2.0  # a link shows as up a moment before it takes moves
_LOOKUP_S: Final = 10.0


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
        """Return the session with the order's node."""
        found = self._named(order.to, order.node)
        if len(found) > 1:
            names = ", ".join(sorted(link.node for link in found))
            raise MoveError(f"{order.to} has several nodes, choose one: {names}")
        return found[0] if found else None

    async def wait(self, order: MoveOrder) -> MoveLink:
        """Wait for that session."""
        while (link := self.find(order)) is None:
            self._came.clear()
            await self._came.wait()
        return link

    async def wait_again(self, move_id: str, bound: MoveOrder) -> MoveLink:
        """Wait for the node that a guest's move began with.

        A node's suffix comes and goes with its namesakes, so those are asked who has the move.
        """
        if not bound.node:  # releases before 0.5.0 did not note it
            return await self.wait(bound)
        name = bound.node.partition(NAME_SUFFIX)[0]
        while (link := self._links.get((bound.to, bound.node))) is None:
            namesakes = self._named(bound.to, name)
            if len(namesakes) == 1 and not namesakes[0].has_lookups:
                return namesakes[0]
            for namesake in namesakes:
                if namesake.has_lookups and await _has_move(namesake, move_id):
                    return namesake
            if namesakes == self._named(bound.to, name):
                self._came.clear()
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(_LOOKUP_S):
                        await self._came.wait()
        return link

    async def reach(self, move: MoveStatus, bound: MoveOrder | None = None) -> MoveLink:
        """Wait for a move's session, and show that. A dry run waits only briefly."""
        order = bound or move.order
        absence = f"{order.node or order.to} is not connected"
        before = move.state
        move.state, move.reason = status.WAITING, absence
        try:
            async with asyncio.timeout(_DRY_RUN_WAIT_S if move.options.dry_run else None):
                link = await (self.wait_again(move.id, bound) if bound else self.wait(order))
        except TimeoutError as error:
            raise MoveError(f"{absence}: see `dwcp status`") from error
        move.state, move.reason = before, ""
        return link

    def _named(self, region: str, node: str) -> list[MoveLink]:
        there = [link for (to, _), link in self._links.items() if to == region]
        return [link for link in there if is_named(link, node)]


async def _has_move(link: MoveLink, move_id: str) -> bool:
    # Under an id of its own: a late answer must not pass for the answer to `go`.
    with contextlib.closing(Conversation(link, uuid.uuid4().hex[:12])) as node:
        node.send("lookup", text=move_id)
        try:
            return bool((await node.answer(_LOOKUP_S))["is_done"])
        except MoveError:
            return False
