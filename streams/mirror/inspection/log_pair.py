"""Hashes a partition of another region and its counterpart here in the same way.

The first query proposes a `Hashing`. The peer adds what its own rule and registry say, and names
the one that it has used.
"""

from connectors.log import TopicPartition
from streams.mirror.inspection.alignment import Window
from streams.mirror.inspection.hashing import WHOLE, Hashing
from streams.mirror.inspection.inspector import RECORDS_MAX, Inspector, LogRange


class LogPair:
    """The two logs of one comparison. Its coroutines raise LogError.

    Read `theirs` before `ours` where the order is free: that saves a round trip.

    Args:
        region: The other region; `tp` is the partition there, and `topic` its topic here.
    """

    def __init__(self, inspector: Inspector, region: str, tp: TopicPartition, topic: str) -> None:
        self._inspector = inspector
        self._region = region
        self._no_offsets = LogRange(*tp, 0, 0)
        self._topic = topic
        self._hashing: Hashing | None = None

    async def hashing(self) -> Hashing:
        """Return how both logs are hashed."""
        if self._hashing is None:
            await self.theirs(self._no_offsets)
        assert self._hashing is not None, "the first window settles it"
        return self._hashing

    async def ours(self, range_: LogRange, limit: int = RECORDS_MAX) -> Window:
        """See `Inspector.window`."""
        return await self._inspector.own_window(range_, limit, await self.hashing())

    async def theirs(self, range_: LogRange, limit: int = RECORDS_MAX) -> Window:
        """See `Inspector.window`."""
        inspector = self._inspector
        if self._hashing is None:
            proposed = await inspector.add_own_ids(self._region, self._topic, WHOLE)
            window, used = await inspector.ask_window(
                self._region, range_, limit, proposed, is_proposal=True
            )
            if proposed == WHOLE:  # the peer may be the one that translates
                self._hashing = await inspector.add_own_ids(self._region, self._topic, used)
            else:
                self._hashing = used
            if self._hashing == used:
                return window
        window, _ = await inspector.ask_window(self._region, range_, limit, self._hashing)
        return window
