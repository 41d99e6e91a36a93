"""How much a producer sends at once on a fast path. Pure: times are passed in.

Nothing overtakes what was sent, and the path may slow down at any moment. So rounds are as short as
two costs allow:

- Each round takes the time of a request without records: a round trip, and the wait for the
  followers. That has to be a small part of it.
- On a very fast path, the producer's and the broker's CPU are the limit. They work at the same time
  only within a round of several requests. So the faster the path, the longer its rounds.
"""

from typing import Final

from connectors.throughput import ROUND_S, Burst

REQUESTS: Final = 10  # a round lasts as long as so many requests without records
FASTEST_BYTES_PER_S: Final = 200e6
FASTEST_ROUND_S: Final = 0.2  # at that rate; at a fifth of it, a fifth as long


class RoundSize:
    """Learns from the rounds of records, and from the checkpoints between them."""

    def __init__(self) -> None:
        self._burst = Burst()
        self._request_s = 0.0

    def bytes_at(self, now_s: float) -> int:
        """Return the most that a round may hold, unless its first batch is larger."""
        self._fade(now_s)
        return self._burst.size_bytes

    def note_checkpoint(self, took_s: float) -> None:
        """Take the time of a request that held next to nothing."""
        self._request_s = took_s

    def note_records(self, size_bytes: int, took_s: float, now_s: float) -> None:
        """Take a round of records."""
        self._fade(now_s)
        bytes_per_s = size_bytes / took_s if took_s else FASTEST_BYTES_PER_S
        overlapping_s = FASTEST_ROUND_S * min(1.0, bytes_per_s / FASTEST_BYTES_PER_S)
        round_s = max(REQUESTS * self._request_s, overlapping_s)
        self._burst.allow(min(int(bytes_per_s * round_s), REQUESTS * size_bytes))

    def _fade(self, now_s: float) -> None:
        self._burst.fade(now_s, half_life_s=ROUND_S / 2 + REQUESTS * self._request_s)
