"""Rescues keep the order of the writes that they repeat."""

from hypothesis import example, given
from hypothesis import strategies as st

from schemas.clocks import pack_stamp
from streams.erasure.stamps import is_below, is_rescue, rescue_stamp, safe_level_ms, scrub_stamp

LEVEL_MS = 1_800_000_000_000
ages_ms = st.integers(0, 2_000) | st.integers(0, 1 << 36)


def lifted(stamp, level_ms, *, rank=False):
    return rescue_stamp(stamp, level_ms, is_author=rank, is_value=rank)


@given(ages_ms)
@example(511)
@example(512)
def test_a_later_write_wins_whatever_its_rank(age_ms):
    later = pack_stamp(LEVEL_MS - age_ms)
    earlier = pack_stamp(LEVEL_MS - age_ms - (1 if age_ms < 500 else age_ms // 250 + 1))
    assert lifted(earlier, LEVEL_MS, rank=True) < lifted(later, LEVEL_MS)


@given(ages_ms, ages_ms)
def test_an_earlier_rescue_changes_nothing(age_ms, pause_ms):
    stamp, higher_ms = pack_stamp(LEVEL_MS - age_ms), LEVEL_MS + pause_ms
    assert lifted(lifted(stamp, LEVEL_MS), higher_ms) == lifted(stamp, higher_ms)


@given(ages_ms | st.just(LEVEL_MS), st.booleans())
def test_a_rescue_outranks_its_threat_and_that_one_s_scrub(age_ms, rank):
    threat = pack_stamp(LEVEL_MS, 7)
    level_ms = safe_level_ms(threat)
    stamp = lifted(pack_stamp(LEVEL_MS - age_ms), level_ms, rank=rank)
    assert (is_rescue(stamp), is_below(stamp, level_ms)) == (True, False)
    assert (stamp > scrub_stamp(threat), safe_level_ms(stamp)) == (True, level_ms)
