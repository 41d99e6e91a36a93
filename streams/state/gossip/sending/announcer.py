"""Tells one neighbour about changes of the directory and of our routes."""

import asyncio

from streams.federation.directory import Update
from streams.links.channel import Port
from streams.state.gossip.exchange import Exchange
from streams.state.gossip.router import Advertisement
from streams.state.gossip.routes import OriginPartition
from transport.frame import FrameType


class Announcer:
    """Sends everything at the start of a session, then only what changed."""

    def __init__(self, exchange: Exchange, port: Port) -> None:
        self._exchange = exchange
        self._port = port
        self._sent_entries: dict[str, Update] = {}
        self._sent_paths: dict[OriginPartition, Advertisement] = {}
        self._sent_count = self._stored_count = 0
        self._stored = asyncio.Event()

    def announce(self) -> None:
        """Send what the neighbour has not been told yet."""
        port, updates = self._port, self._exchange.membership.directory.updates
        entries = [u._asdict() for u in updates.values() if self._sent_entries.get(u.region) != u]
        paths = {
            key: advertised
            for key, advertised in self._exchange.router.advertised.items()
            if key.partition in port.partitions and key.origin != port.peer
        }
        withdrawn = {key: Advertisement() for key in self._sent_paths if key not in paths}
        changed = [
            {**key._asdict(), "path": [*advertised.path], "log_id": advertised.log_id}
            for key, advertised in (paths | withdrawn).items()
            if self._sent_paths.get(key) != advertised
        ]
        self._sent_entries, self._sent_paths = dict(updates), paths
        self._sent_count += len(entries)
        if entries or changed:
            port.send(FrameType.GOSSIP, {"entries": entries, "paths": changed})

    def on_stored(self, count: int) -> None:
        """Take the neighbour's word for how many entries it has stored."""
        self._stored_count = max(self._stored_count, count)
        self._stored.set()

    async def rules_stored(self) -> None:
        """Wait until the neighbour has stored all residency rules that we know.

        Units can overtake messages. Without this wait it could forward a record, or crash, before
        it learns that the record must not leave.
        """
        while self._exchange.view.store.resident:
            self.announce()
            if self._stored_count >= self._sent_count:
                return
            self._stored.clear()
            await self._stored.wait()
