"""The stamps of an erasure's writes, which tell them from a user's by their count. Pure.

A *scrub* stands at the end of the millisecond of the stale writes that it removes. A *rescue*
repeats one fresh write in a later millisecond, its *level*. Its count says how long before the
level the write was first made. So regions that rescue different writes, each by itself, leave them
in their first order, and the merge rules do the rest.

A count tells that time to the millisecond for half a second, and beyond that to 0.4 % of its
distance. Within such a step, a region's own write wins over a copy, and then a value over a put.
"""

from typing import Final

from schemas.clocks import COUNT_MAX, pack_stamp, stamp_wall_ms
from schemas.stamp_counts import RESCUE_COUNT_MIN, SCRUB_COUNT, count_of

_OF_VALUE: Final = 1
_OF_AUTHOR: Final = 2
_COUNTS_PER_STEP: Final = 4
_STEPS_PER_WIDTH: Final = 256  # then a step is twice as wide; the narrowest come twice as often
_STEP_MAX: Final = (SCRUB_COUNT - RESCUE_COUNT_MIN) // _COUNTS_PER_STEP - 1


def is_scrub(stamp: int) -> bool:
    """Tell whether a stamp is a scrub's."""
    return count_of(stamp) == SCRUB_COUNT


def is_rescue(stamp: int) -> bool:
    """Tell whether a stamp is a rescue's."""
    return RESCUE_COUNT_MIN <= count_of(stamp) < SCRUB_COUNT


def is_erasing(stamp: int) -> bool:
    """Tell whether a stamp is a scrub's or a rescue's."""
    return is_scrub(stamp) or is_rescue(stamp)


def is_author_s(stamp: int) -> bool:
    """Tell whether a write with this stamp is an original, or repeats one of the same region."""
    return not is_rescue(stamp) or bool(stamp & _OF_AUTHOR)


def scrub_stamp(stamp: int) -> int:
    """Return the lowest stamp of a scrub that is above another."""
    same_ms = pack_stamp(stamp_wall_ms(stamp), SCRUB_COUNT)
    return same_ms if same_ms > stamp else same_ms + COUNT_MAX + 1


def safe_level_ms(stamp: int) -> int:
    """Return the level at which fresh writes are safe from a write, and from its scrub."""
    return stamp_wall_ms(stamp) + (0 if is_rescue(stamp) else 1)


def is_below(stamp: int, level_ms: int) -> bool:
    """Tell whether any rescue at a level outranks a stamp."""
    return stamp < pack_stamp(level_ms, RESCUE_COUNT_MIN)


def rescue_stamp(stamp: int, level_ms: int, *, is_author: bool, is_value: bool) -> int:
    """Return the stamp that repeats a write from below a level.

    Steps are aligned with the clock, so it does not matter which levels the write has passed.
    """
    time_ms, width_bits = _first_time_ms(stamp), 0
    while (distance := (level_ms >> width_bits) - (time_ms >> width_bits)) >= 2 * _STEPS_PER_WIDTH:
        width_bits += 1
    step = min(width_bits * _STEPS_PER_WIDTH + distance, _STEP_MAX)
    rank = is_author * _OF_AUTHOR + is_value * _OF_VALUE
    return pack_stamp(level_ms, RESCUE_COUNT_MIN + (_STEP_MAX - step) * _COUNTS_PER_STEP + rank)


def _first_time_ms(stamp: int) -> int:
    """Return the time of a write; for a rescue, the start of its original's step."""
    if not is_rescue(stamp):
        return stamp_wall_ms(stamp)
    step = max(0, _STEP_MAX - (count_of(stamp) - RESCUE_COUNT_MIN) // _COUNTS_PER_STEP)
    width_bits = max(0, step // _STEPS_PER_WIDTH - 1)
    distance = step - width_bits * _STEPS_PER_WIDTH
    return ((stamp_wall_ms(stamp) >> width_bits) - distance) << width_bits
