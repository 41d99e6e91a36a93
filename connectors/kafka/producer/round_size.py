"""How much a producer sends at once on a fast path. Pure: times are passed in.

Nothing overtakes what was sent, and the path may slow down at any moment. But each round also takes
the time of a request without records: a round trip, and the wait for the followers. So a round is
only as large as it takes to make that time a small part of it.
"""

from typing import Final

from connectors.throughput import ROUND_S, Burst

REQUESTS: Final = 10  # a round lasts as long as so many requests without records
REQUEST_S_MIN: Final = 0.004  # shorter rounds take more CPU


class RoundSize:
    """Learns from the rounds of records, and from the checkpoints between them."""

    def __init__(self) -> None:
        self._burst = Burst()
        self._request_s = REQUEST_S_MIN

    def bytes_at(self, now_s: float) -> int:
        """Return the most that a round may hold, unless its first batch is larger."""
        self._fade(now_s)
        return self._burst.size_bytes

    def note_checkpoint(self, took_s: float) -> None:
        """Take the time of a request that held next to nothing."""
        self._request_s = max(took_s, REQUEST_S_MIN)

    def note_records(self, size_bytes: int, took_s: float, now_s: float) -> None:
        """Take a round of records."""
        self._fade(now_s)
        share = self._request_s / took_s if took_s > self._request_s else 1.0
        self._burst.allow(int(REQUESTS * share * size_bytes))

    def _fade(self, now_s: float) -> None:
        self._burst.fade(now_s, half_life_s=ROUND_S / 2 + REQUESTS * self._request_s)
