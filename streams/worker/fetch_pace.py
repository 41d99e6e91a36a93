"""When a node fetches its state topics again.

Each fetch costs about the same, whatever it holds. While changes keep coming, a round is therefore
followed by a pause, unless somebody waits for it to be applied.

Another region's records have waited for a round at their origin, so they end the usual pause. They
do not end a longer one that a user has chosen: every fetch also ships our own changes, and two
regions that both write would hurry each other for ever.
"""

from typing import Final

from transport.aio.pace import Pace

ROUND_S: Final = 0.035  # the default of `state.round_ms`
PAUSE_MAX_S: Final = 0.25  # its largest value, which no load stretches further


class FetchPace:
    """Keeps rounds `round_s` apart, and further while the event loop is busy."""

    def __init__(self, round_s: float = ROUND_S) -> None:
        self.round_s = round_s
        self._usual = Pace(credit_s=2 * ROUND_S)
        self._chosen = Pace(credit_s=2 * round_s, pause_max_s=PAUSE_MAX_S)

    def add_round(self, *, has_own_records: bool) -> None:
        """Note a round that has left no backlog."""
        self._usual.add_round(min(self.round_s, ROUND_S))
        if has_own_records and self.round_s > ROUND_S:
            self._chosen.add_round(self.round_s)

    def hurry(self) -> None:
        """Let the next round begin at once, because somebody waits for it."""
        self._chosen.hurry()
        self._usual.hurry()

    def expect_replicas(self) -> None:
        """Note that another region's records were appended."""
        self._usual.hurry()

    async def wait(self) -> None:
        """Return when the next round may begin. There is one caller at a time."""
        await self._chosen.wait()
        await self._usual.wait()
