"""Stands in for a peer's owner towards a `ReviewedTail` of that peer's Kafka."""

import asyncio
from collections.abc import Callable
from typing import Final

from connectors.log import RecordRange
from streams.state.gossip.exchange import Exchange
from streams.state.records.previews import Reviewed, reviewed_end_of
from streams.state.rules.rehearsal import plain_end

SILENCE_S: Final = 5.0  # a running owner notes its reviews in its log every second
RECORDS_MAX: Final = 500  # rehearsed in one turn of the event loop
_NOTHING: Final = Reviewed(0, 0)


class PeerReviews:
    """For one partition. The verdicts are in the log; without them, only plain records pass.

    `on_blocked` is told the offset of a record that waits for an owner which is away.
    """

    def __init__(self, exchange: Exchange, peer: str, on_blocked: Callable[[int], None]) -> None:
        self._on_blocked = on_blocked
        self._exchange = exchange
        self._peer = peer
        self._rehearse_at_s = asyncio.get_running_loop().time() + SILENCE_S
        self._plain_end = 0

    def note_copied(self, part: RecordRange) -> None:
        """Note whether the owner has written since."""
        if any(reviewed_end_of(record) is not None for record in part.records):
            self._rehearse_at_s = asyncio.get_running_loop().time() + SILENCE_S

    def ask(self, held: RecordRange) -> Reviewed | None:
        """See `AskOwner`."""
        entry = self._exchange.membership.directory.entries.get(self._peer)
        if entry is None or not entry.notes_reviews:
            return Reviewed(held.to_offset, 0)
        partitions = self._exchange.partitions
        owned = partitions.get(held.partition)
        last = owned.last_records.get(self._peer)
        if last is not None and owned.state.vector.get(self._peer, 0) <= last.offset:
            return _NOTHING  # what was copied is not applied yet
        if owned.state.merge_rules(self._peer) == 1:
            return None
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._rehearse_at_s and held.records and self._plain_end <= held.from_offset:
            records = held.records[:RECORDS_MAX]
            cipher = partitions.context.encryption
            self._plain_end = plain_end(owned.state, self._peer, records, cipher)
            if not self._plain_end:
                self._on_blocked(records[0].offset)
                self._rehearse_at_s = now_s + SILENCE_S
        return Reviewed(self._plain_end, 0)
