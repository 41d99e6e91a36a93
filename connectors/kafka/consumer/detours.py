"""Takes partitions off a connection that a loss has slowed down. Pure: times are passed in.

After a lost packet, a broker's congestion control may send a tenth as fast for seconds, and a
client cannot choose another. So a response that is much slower than the one before it is given up.
Its partitions go to a connection that is doing well, until a new one is open.

Little is wasted, and nothing twice in a row: only a prompt response sets a deadline for the next,
and only until that has delivered twice its size.
"""

import math
from typing import Final, NamedTuple

from connectors.kafka.connections import Address

OVERDUE_TRIPS: Final = 1.7  # from a response's first byte; repeating a packet takes one
BUSY_TRIPS: Final = 3.0  # a connection with records so lately will soon ask again
REST_S: Final = 1.0  # between two detours, because each costs a broker a login

Channel = tuple[Address, int]
"""A broker, and the number of a connection to it."""


class _Prompt(NamedTuple):
    ended_s: float
    size_bytes: int


class Detours(dict[Channel, Channel]):
    """Where the partitions of each channel go while its connection is replaced."""

    def __init__(self) -> None:
        self._prompt: dict[Channel, _Prompt] = {}
        self._last_s = -math.inf

    def note_response(self, channel: Channel, size_bytes: int, trips: float, now_s: float) -> None:
        """Take a response whose records took so many round trips from first to last."""
        if size_bytes and trips < OVERDUE_TRIPS:
            self._prompt[channel] = _Prompt(now_s, size_bytes)
        else:
            self._prompt.pop(channel, None)

    def divert(self, channel: Channel, received_bytes: int, trip_s: float, now_s: float) -> bool:
        """Add a detour for an overdue response, if that is likely to be quicker."""
        last = self._prompt.pop(channel, None)
        if last is None or received_bytes > 2 * last.size_bytes or now_s < self._last_s + REST_S:
            return False
        for other, prompt in self._prompt.items():
            if other[0] == channel[0] and now_s - prompt.ended_s < BUSY_TRIPS * trip_s:
                self[channel], self._last_s = other, now_s
                return True
        return False
