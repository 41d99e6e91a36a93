"""What the state channels of one node share."""

import contextlib
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field

from connectors.log import Log
from schemas.registry import Record
from streams.gossip.io.direct_copy import DirectCopy
from streams.residency import Residency
from streams.state.io.replica import Replica
from streams.state.io.transfer import StateTransfers


@dataclass(frozen=True, slots=True)
class ExchangeSettings:
    """What an operator chooses.

    Attributes:
        flush_ms: Wait after a small unit, so that changes travel together.
        residency: What peers must not have.
        is_replicated: Whether peers get this region's state.
        gives_snapshots: Whether a peer that logs no longer cover gets the entities instead.
        relays: Regions that are trusted to forward other regions' changes.
    """

    flush_ms: int = 0
    residency: Residency = field(default_factory=Residency)
    is_replicated: bool = True
    gives_snapshots: bool = True
    relays: Collection[str] = ()


class Exchange:
    """A node's exchange of state with other regions. It outlives sessions.

    Attributes:
        reconnect: Ends all inbound sessions, so that peers resume from our new offsets.
        linked: The region of each inbound session.
    """

    def __init__(
        self,
        settings: ExchangeSettings,
        replica: Replica,
        log_: Log,
        digest: Callable[[], Record],
        on_digest: Callable[[str, Record], None],
    ) -> None:
        self.settings = settings
        self.replica = replica
        self.log = log_
        self.digest = digest
        self.on_digest = on_digest
        self.reconnect: Callable[[str], None] = lambda _reason: None
        self.left: Callable[[], frozenset[str]] = frozenset
        self.transfers = StateTransfers(replica, lambda: self.restart("state was taken"))
        self.linked: list[str] = []
        self._copies: list[DirectCopy] = []

    def restart(self, reason: str) -> None:
        """Let all routes start again from our offsets."""
        self.reconnect(reason)
        for copy in self._copies:
            copy.end()

    def has_session(self, region: str) -> bool:
        """Tell whether a link from a region is open."""
        return region in self.linked

    def is_served(self, region: str) -> bool:
        """Tell whether its log comes, over a link or another way."""
        return self.has_session(region) or any(copy.peer == region for copy in self._copies)

    def relays(self) -> dict[str, str]:
        """Return who passes on the log of which region."""
        return {copy.peer: copy.relay for copy in self._copies if copy.relay}

    @contextlib.contextmanager
    def copying(self, copy: DirectCopy) -> Iterator[None]:
        """Let a copy write until a link from its region opens."""
        self._copies.append(copy)
        try:
            yield
        finally:
            self._copies.remove(copy)
            copy.ended.set()

    async def end_copies(self, region: str) -> None:
        """End the other routes of a region's log, and wait for them."""
        while copy := next((copy for copy in self._copies if copy.peer == region), None):
            copy.end()
            await copy.ended.wait()
