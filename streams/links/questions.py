"""How a feature asks what a link can carry, and what it is told."""

import math
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from transport.amst.capacity import Capacity


class Question(NamedTuple):
    """When a probe is worth its bytes.

    Attributes:
        max_age_s: A measurement of this age will do.
        transfer_bytes: What the answer is needed for.
        budget_share: No probe is sent once this share of the day's budget is spent.
    """

    max_age_s: float = 30.0
    transfer_bytes: float = math.inf
    budget_share: float = 1.0


class CapacityAnswer(NamedTuple):
    """What is known of a link.

    Attributes:
        capacity: None if it is unknown.
        obstacle: Why it was not measured although that was needed.
        probe_bytes: What a probe sent for this answer, in `probe_s` seconds.
        probe_bytes_s: What that probe found; `capacity` also weighs earlier measurements.
        last_measured_bytes_s: However old.
        limit_bytes_s: The configured rate, if there is one.
    """

    capacity: Capacity | None = None
    obstacle: str = ""
    probe_bytes: int = 0
    probe_s: float = 0.0
    probe_bytes_s: float | None = None
    last_measured_bytes_s: float | None = None
    limit_bytes_s: float | None = None


AskCapacity = Callable[[str, Question], Awaitable[CapacityAnswer]]


async def unknown_capacity(_peer: str, _question: Question) -> CapacityAnswer:
    """Answer where there are no links to ask."""
    return CapacityAnswer()
