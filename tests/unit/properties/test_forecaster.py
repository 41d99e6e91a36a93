"""Whatever a link does, its forecast is a number, and its interval holds it."""

import math

from hypothesis import given
from hypothesis import strategies as st

from streams.forecast.forecaster import HORIZONS_S, LinkForecaster
from streams.forecast.outcomes import TARGETS, Target

SAMPLES = st.lists(
    st.tuples(st.floats(-100, 10_000), st.one_of(st.just(0.0), st.floats(0, 1e7))),
    min_size=1,
    max_size=120,
)


@given(steps=SAMPLES, target=st.sampled_from(TARGETS))
def test_forecasts_are_finite_and_inside_their_interval(
    steps: list[tuple[float, float]], target: Target
) -> None:
    link, at_s = LinkForecaster(target), 0.0
    for step_s, rate in steps:
        at_s += step_s  # also back
        link.observe(at_s, rate)
        for horizon_s in HORIZONS_S:
            one = link.predict(horizon_s)
            assert 0 <= one.lower_mbit_s <= one.predicted_mbit_s <= one.upper_mbit_s < math.inf

    again = LinkForecaster(target)
    again.load(link.dump())
    assert again.dump() == link.dump()
