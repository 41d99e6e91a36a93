"""How good forecasts would have been on recorded links: test, then train.

Each sample is forecast before it is learnt from. Beside the forecaster run what people use instead:
the last value, and one moving average. Both get an interval that is learnt the same way.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, fields
from typing import Any, Final

from streams.forecast.expert import Expert
from streams.forecast.features import Observation
from streams.forecast.forecaster import HORIZONS_S, Forecast, LinkForecaster
from streams.forecast.level import MEMORIES
from streams.forecast.outcomes import TARGETS, Outcomes, Target

MODELS: Final[Mapping[str, Sequence[float]]] = {
    "pool": MEMORIES,
    "last": (1.0,),
    "ewma": (5.0,),  # a gain of 0.2
}
PROMISED: Final = 0.7
UNSCORED_SAMPLES: Final = 30  # of each link
_SCORED_MIN: Final = 10  # of a link; fewer outcomes say nothing
_LEAST_SHARE: Final = 0.05  # of the mean: a smaller outcome counts as this in `b`
_WITHIN: Final = 0.3

Samples = Sequence[tuple[float, float]]
Observations = Sequence[tuple[float, ...]]  # the first fields of `Observation`
Known = tuple[Forecast, float]  # and what came


@dataclass(frozen=True, slots=True)
class Scores:
    """How good forecasts were.

    Attributes:
        a: 1 - mean absolute error / mean outcome.
        b: 1 - mean of absolute error / outcome; an outcome counts as 5 % of the mean at least.
        within_30: Share of forecasts that were at most 30 % of the outcome off.
        coverage: Share of outcomes inside the interval, which promises 0.8.
        width: Mean width of the interval / mean outcome.
        us_per_sample: Microseconds to learn from a sample and forecast all horizons.
    """

    a: float
    b: float
    within_30: float
    coverage: float
    width: float
    us_per_sample: float


@dataclass(frozen=True, slots=True)
class Row:
    """The scores of one model on one link."""

    link: str
    horizon_s: int
    target: Target
    model: str
    scores: Scores

    def to_json(self) -> dict[str, Any]:
        """Return it flat."""
        own = {"link": self.link, "horizon_s": self.horizon_s, "target": self.target}
        return own | {"model": self.model} | _rounded(self.scores)


def backtest(
    link: str,
    samples: Observations,
    clock_ns: Callable[[], int],
    experts: Sequence[Callable[[], Expert]] = (),
    targets: Sequence[Target] = TARGETS,
) -> Iterator[Row]:
    """Yield a row for each target, model and horizon that can be scored.

    Args:
        link: Its name.
        samples: (end in seconds, Mbit/s), in order.
        clock_ns: What time it is, to measure ourselves.
        experts: Factories of learnt models. Each is scored inside a pool, as a node runs it.
        targets: What is forecast.
    """
    for target in targets:
        forecasters = {name: LinkForecaster(target, memories) for name, memories in MODELS.items()}
        for expert in (make_expert() for make_expert in experts):
            forecasters[expert.name] = LinkForecaster(target)
            forecasters[expert.name].add_expert(expert)
        for model, forecaster in forecasters.items():
            known, ns = replay(forecaster, samples, target, clock_ns)
            for horizon_s, outcomes in known.items():
                if len(outcomes) >= _SCORED_MIN and any(actual for _, actual in outcomes):
                    scores = _scores(outcomes, ns / 1_000 / len(samples))
                    yield Row(link, horizon_s, target, model, scores)


def summary(rows: Iterable[Row]) -> list[dict[str, Any]]:
    """Return means over links, each link counted once.

    `links` is their number, `links_a_70` and `links_b_70` the shares of them with 70 % and more.
    """
    groups: dict[tuple[Target, int, str], list[Scores]] = {}
    for row in rows:
        groups.setdefault((row.target, row.horizon_s, row.model), []).append(row.scores)
    found = []
    for (target, horizon_s, model), each in sorted(groups.items(), key=lambda one: _order(one[0])):
        count = len(each)
        means = Scores(
            *(sum(getattr(one, field.name) for one in each) / count for field in fields(Scores))
        )
        found.append(
            Row("all", horizon_s, target, model, means).to_json()
            | {
                "links": count,
                "links_a_70": round(sum(one.a >= PROMISED for one in each) / count, 4),
                "links_b_70": round(sum(one.b >= PROMISED for one in each) / count, 4),
            }
        )
    return found


def replay(
    forecaster: LinkForecaster,
    samples: Observations,
    target: Target = "window",
    clock_ns: Callable[[], int] = lambda: 0,
) -> tuple[dict[int, list[Known]], int]:
    """Return each horizon's forecasts with what came, and how long the forecaster worked."""
    outcomes = {horizon_s: Outcomes[Forecast](horizon_s, target) for horizon_s in HORIZONS_S}
    known: dict[int, list[Known]] = {horizon_s: [] for horizon_s in HORIZONS_S}
    spent_ns = 0
    for number, (at_s, rate, *details) in enumerate(samples):
        began_ns = clock_ns()
        forecaster.learn(Observation(at_s, rate, *details))
        forecasts = [forecaster.predict(horizon_s) for horizon_s in HORIZONS_S]
        spent_ns += clock_ns() - began_ns
        for forecast in forecasts:
            known[forecast.horizon_s] += outcomes[forecast.horizon_s].observe(at_s, rate)
            if number >= UNSCORED_SAMPLES:
                outcomes[forecast.horizon_s].ask(forecast)
    return known, spent_ns


def _scores(known: Sequence[Known], us_per_sample: float) -> Scores:
    count = len(known)
    mean = sum(actual for _, actual in known) / count
    errors = [(abs(actual - one.predicted_mbit_s), actual) for one, actual in known]
    return Scores(
        a=1 - sum(error for error, _ in errors) / count / mean,
        b=1 - sum(error / max(actual, _LEAST_SHARE * mean) for error, actual in errors) / count,
        within_30=sum(error <= _WITHIN * actual for error, actual in errors) / count,
        coverage=sum(one.lower_mbit_s <= actual <= one.upper_mbit_s for one, actual in known)
        / count,
        width=sum(one.upper_mbit_s - one.lower_mbit_s for one, _ in known) / count / mean,
        us_per_sample=us_per_sample,
    )


def _order(key: tuple[Target, int, str]) -> tuple[int, int, int]:
    target, horizon_s, model = key
    return TARGETS.index(target), horizon_s, [*MODELS, model].index(model)


def _rounded(scores: Scores) -> dict[str, float]:
    return {name: round(value, 4) for name, value in asdict(scores).items()}
