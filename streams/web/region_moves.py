"""Lists and cancels moves at a region's other nodes."""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from http import HTTPStatus
from typing import NamedTuple, cast

import aiohttp

from schemas.errors import InvalidChangeError, NotYetError, OutcomeUnknownError
from streams.move.mover import Mover
from streams.move.status import Move
from streams.ownership.assignment import Owner
from streams.web.api.moves import CANCEL_MOVE, MOVES, Moves
from streams.web.server.forwarding import KNOWN_S, Forwarder, Neighbours
from streams.web.server.statuses import AnsweredError


class _Listing(NamedTuple):
    """A node's moves, or the `obstacle` that hides them."""

    owner: Owner
    moves: Sequence[Move] = ()
    obstacle: str = ""


@dataclass(frozen=True, slots=True)
class RegionMoves:
    """The moves of a region's nodes. One that is silent or has `departed` never counts as idle."""

    mover: Mover
    neighbours: Neighbours
    forwarder: Forwarder
    departed: Callable[[], Sequence[Owner]]

    async def survey(self) -> Moves:
        """Return the moves node by node, within `KNOWN_S`."""
        others = await asyncio.gather(*map(self._list, self._siblings()))
        own = _Listing(Owner(self.neighbours.node, self.neighbours.url), self.mover.to_json())
        answer = Moves(moves=[], nodes=[], silent=[])
        for owner, moves, obstacle in sorted([own, *others], key=lambda listing: listing.owner):
            if obstacle:
                answer["silent"].append({"node": owner.node, "reason": obstacle})
            else:
                answer["nodes"].append(owner.node)
                answer["moves"] += ({**move, "source_node": owner.node} for move in moves)
        return answer

    async def cancel(self, move_id: str) -> Move:
        """Cancel a move at the node that has it, and raise what that node answers."""
        if any(move.id == move_id for move in self.mover.statuses()):
            return (await self.mover.cancel(move_id)).to_json()
        owner = await self._find(move_id)
        asking = self.forwarder.request("POST", owner.url + CANCEL_MOVE.path, json={"id": move_id})
        try:
            async with asking as response:
                answer = await response.json()
        except (aiohttp.ClientError, TimeoutError, ValueError) as error:
            text = f"{owner.node} has not confirmed it: repeat the request"
            raise OutcomeUnknownError(text) from error
        if response.status != HTTPStatus.OK:
            refusal = answer["error"]
            text = f"{owner.node}: {refusal['message']}"
            raise AnsweredError(response.status, refusal["reason"], text)
        return cast("Move", answer)

    async def _find(self, move_id: str) -> Owner:
        """A silent node does not delay the cancel of another's move."""
        listings = [asyncio.ensure_future(self._list(owner)) for owner in self._siblings()]
        silent = []
        try:
            for listing in asyncio.as_completed(listings):
                owner, moves, obstacle = await listing
                if any(move["id"] == move_id for move in moves):
                    return owner
                if obstacle:
                    silent.append(f"{owner.node} ({obstacle})")
        finally:
            for task in listings:
                task.cancel()
        if silent:
            raise NotYetError(f"the move may be on {', '.join(sorted(silent))}: try again")
        raise InvalidChangeError("id", move_id, "there is no such move: see `dwcp moves list`")

    def _siblings(self) -> list[Owner]:
        owners = {owner for nodes in self.neighbours.nodes().values() for owner in nodes}
        if not owners:
            raise NotYetError("this node has not joined its region's group yet: try again")
        owners.update(self.departed())
        ours = self.neighbours
        return [owner for owner in owners if owner.node != ours.node or ours.is_other(owner)]

    async def _list(self, owner: Owner) -> _Listing:
        if owner in self.departed():  # its address may be another machine's by now
            return _Listing(owner, obstacle="it has left the region's consumer group")
        try:
            async with (
                asyncio.timeout(KNOWN_S),
                self.forwarder.request("GET", owner.url + MOVES.path) as response,
            ):
                response.raise_for_status()
                moves = (await response.json())["moves"]
        except TimeoutError:
            return _Listing(owner, obstacle=f"no answer in {KNOWN_S:g} s")
        except (aiohttp.ClientError, ValueError, LookupError, TypeError) as error:
            return _Listing(owner, obstacle=str(error) or type(error).__name__)
        return _Listing(owner, moves)
