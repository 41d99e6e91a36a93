"""Senders for those nodes of a peer that its listed addresses do not lead to.

NODES names each node of the peer. Its sender tries known load balancers, the node's own address,
and then the other listed addresses.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from schemas.addresses import DIALS_IN
from streams.links.io.outbound_settings import OutboundSettings, PeerLinks
from streams.links.reach import Unreached, unreached_out

GRACE_S: Final = 2.0  # for a listed address that is being dialled: it may lead to the node


class LearnedSenders:
    """Those of one peer.

    Listed addresses come first. Where each node has one of its own, no other is dialled, even
    while it is down: the operator has chosen the paths.

    Args:
        links: The sessions with the peer, and the nodes that they name.
        make: Makes a sender; its address changes to whichever works.

    Attributes:
        senders: By node id.
    """

    def __init__(self, links: PeerLinks, make: Callable[[str], OutboundSettings]) -> None:
        self.senders: dict[str, OutboundSettings] = {}
        self._links = links
        self._make = make
        self._due_s: dict[str, float] = {}

    @property
    def is_waiting(self) -> bool:
        """Whether a node may get a sender just because time passes."""
        return bool(self._due_s)

    def update(self, listed: Sequence[OutboundSettings], now_s: float) -> None:
        """Add and drop senders, given those of the listed addresses."""
        links = self._links
        statuses = [sender.status for sender in listed]
        nodes = {node.node_id: node for node in links.nodes if node.node_id}
        last_reached = {status.node_id for status in statuses}
        is_each_listed = nodes.keys() <= last_reached and not links.balanced
        sought = {
            node_id: node
            for node_id, node in nodes.items()
            if not (is_each_listed or links.sessions_with(node_id))
        }
        self.senders = {
            node_id: sender
            for node_id, sender in self.senders.items()
            if node_id in sought or any(link.status is sender.status for link in links.sessions)
        }
        is_settled = all(
            status.state in ("up", "path") and links.sessions_with(status.node_id)
            for status in statuses
        )
        self._due_s = {
            node_id: now_s if is_settled else self._due_s.get(node_id, now_s + GRACE_S)
            for node_id in sought
            if node_id not in self.senders
        }
        for node_id in [node_id for node_id, due_s in self._due_s.items() if due_s <= now_s]:
            del self._due_s[node_id]
            address = DIALS_IN if links.dials_in else nodes[node_id].address
            self.senders[node_id] = self._make(address)
            status = self.senders[node_id].status
            status.is_learned, status.node_id, status.node = True, node_id, nodes[node_id].name

    def unreached(
        self, peer: str, held: frozenset[int], listed: Sequence[OutboundSettings]
    ) -> Iterator[Unreached]:
        """Yield what no session reaches, of the peer's nodes and the partitions that we hold."""
        senders = (*listed, *self.senders.values())
        errors = {sender.status.node_id: sender.status.error for sender in senders}
        sessions = [session.reached for session in self._links.sessions]
        nodes, dials_in = self._links.nodes, self._links.dials_in
        return unreached_out(peer, held, sessions, nodes, errors, dials_in=dials_in)
