"""Tells when a lost packet makes a connection worth replacing. Pure: times are passed in.

Fetches leave a connection idle between responses. On such a connection, a few losses make a
broker's BBR estimate a fraction of the path's rate, and send that slowly for seconds. A client
cannot choose the broker's congestion control, but a new connection starts without that past.

A late response alone is no evidence of a loss: after an idle time, CUBIC needs a second round trip
for more than about 14 kB (RFC 5681, 4.1). So packets must also have arrived behind a gap.
"""

import math
from collections import Counter
from collections.abc import Hashable
from typing import Final

PROMPT_TRIPS: Final = 0.6  # from a response's first byte to its last
LOSS_TRIPS: Final = 0.9  # repeating a packet takes a round trip
PROMPT_MIN: Final = 3  # responses; without them, the path is slow or the connection new
BYTES_MAX: Final = 100_000  # a new connection needs over three round trips for more
REST_S: Final = 1.0  # between two replacements, because each costs a broker a login


class Losses:
    """Watches the responses of one reader's connections."""

    def __init__(self) -> None:
        self._prompt_counts = Counter[Hashable]()
        self._out_of_order = Counter[Hashable]()
        self._harmed: set[Hashable] = set()
        self._replaced_s = -math.inf

    def note_response(
        self, connection: Hashable, size_bytes: int, trips: float, out_of_order: int
    ) -> None:
        """Take a response that took so many round trips to arrive.

        `out_of_order` counts the packets that the connection has ever received behind a gap.
        """
        had_gap = out_of_order > self._out_of_order[connection]
        self._out_of_order[connection] = out_of_order
        if trips < PROMPT_TRIPS:
            self._prompt_counts[connection] += 1
        elif (
            had_gap
            and trips > LOSS_TRIPS
            and size_bytes <= BYTES_MAX
            and self._prompt_counts[connection] >= PROMPT_MIN
        ):
            self._harmed.add(connection)

    def take_replacement(self, connection: Hashable, now_s: float) -> bool:
        """Tell whether to replace a connection now; it then counts as new."""
        if connection not in self._harmed or now_s < self._replaced_s + REST_S:
            return False
        self._harmed.remove(connection)
        self._prompt_counts[connection] = -PROMPT_MIN  # the old one is used for a little longer
        self._replaced_s = now_s
        return True
