"""Forecasts of one link, learnt sample by sample.

A forecast is a mix of moving averages with memories of 1 to 300 samples. Each average's weight
grows where it was right: short ones on links that drift, long ones on links that are a level and
noise. The interval follows the quantiles of the errors that were made (online conformal
prediction), so that four of five outcomes lie inside whatever the link does. When the link has
moved to another level, as after a change of route, the long averages begin anew there.

A learnt model (`Expert`) may join the pool. It corrects the mix of averages, and earns its weight
against the uncorrected mix the same way, so a poor model does little harm.

All of it learns from three forecasts per horizon: more of them overlap and say the same.
"""

import json
import math
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from operator import mul
from typing import Any, Final, NamedTuple

from streams.forecast.expert import Expert, Opinion
from streams.forecast.features import Features, Observation
from streams.forecast.level import MEMORIES, Level
from streams.forecast.outcomes import Outcomes, Target
from streams.forecast.spots import Spots, widened

HORIZONS_S: Final = (5, 15, 30, 60)

NOMINAL_COVERAGE: Final = 0.8
_FORECASTS_PER_HORIZON: Final = 3
_LEARNING_RATE: Final = 1.0
_WEIGHT_SHARED: Final = 0.02  # so that no average is ever given up
FEATURE_HORIZON_S: Final = 30
_LOSS_MAX: Final = 1.5
_QUANTILE_STEP: Final = 0.15  # of the interval's width, so that it finds any width soon
_WIDTH_MIN: Final = 0.02
_BOUND_MAX: Final = 3.0  # of a logarithm: 5 % and 20 times the forecast
_UPPER_MAX: Final = 1.5  # times the largest sample
_SCORE_MEMORY: Final = 100  # forecasts
# Errors (logarithm) that one in ten forecasts of a new link is below, and above.
_FIRST_BOUNDS: Final[dict[Target, tuple[float, float]]] = {
    "window": (-0.23, 0.19),
    "instant": (-0.40, 0.25),
}


class Forecast(NamedTuple):
    """What a link will carry.

    Attributes:
        horizon_s: How far it looks.
        predicted_mbit_s: Mean of the whole horizon, unless the forecaster has another target.
        lower_mbit_s: Four of five outcomes lie between this and `upper_mbit_s`.
    """

    horizon_s: int
    predicted_mbit_s: float
    lower_mbit_s: float
    upper_mbit_s: float

    def aged(self, age_s: float) -> "Forecast":
        """Return it with the wider interval of evidence that is so old."""
        predicted = self.predicted_mbit_s
        return self._replace(
            lower_mbit_s=predicted / widened(predicted / self.lower_mbit_s, age_s),
            upper_mbit_s=predicted * widened(self.upper_mbit_s / predicted, age_s),
        )

    def scaled(self, factor: float) -> "Forecast":
        """Return it for a link that carries a multiple."""
        return Forecast(self.horizon_s, *(factor * rate for rate in self[1:]))


@dataclass(frozen=True, slots=True)
class Quality:
    """How good the last hundred or so forecasts of one horizon were.

    Attributes:
        scored_count: Forecasts compared with what came, since the link is known.
        accuracy: 1 - mean error / mean throughput.
        last_value_accuracy: The same, had the last sample been the forecast.
        coverage: Share of outcomes inside the interval.
    """

    scored_count: int
    accuracy: float
    last_value_accuracy: float
    coverage: float


@dataclass(slots=True)
class _Learnt:
    """What is known for one horizon; all of it outlives a restart."""

    weights: list[float]
    lower_log: float
    upper_log: float
    scored_count: int = 0
    actual: float = 0.0
    error: float = 0.0
    last_value_error: float = 0.0
    covered: float = 0.0


class _Asked(NamedTuple):
    forecast: Forecast
    averages_log: list[float]
    last_value: float
    pool_log: float
    features: list[float]
    opinion: Opinion | None


@dataclass(slots=True)
class _Horizon:
    horizon_s: int
    learnt: _Learnt
    outcomes: Outcomes[_Asked]
    ask_at_s: float = -math.inf
    expert_weight: float = 0.5
    opinion: Opinion | None = None


class LinkForecaster:
    """Learns one link.

    Args:
        target: What is forecast: the mean of the horizon, or the single sample at its end.
        memories: Of the moving averages, in samples, ascending.

    Example:
        >>> link = LinkForecaster()
        >>> for second in range(100):
        ...     link.observe(second, 80.0)
        >>> round(link.predict(30).predicted_mbit_s)
        80
    """

    def __init__(self, target: Target = "window", memories: Sequence[float] = MEMORIES) -> None:
        count = len(memories)
        self._horizons = {
            horizon_s: _Horizon(
                horizon_s,
                _Learnt([1 / count] * count, *_FIRST_BOUNDS[target]),
                Outcomes(horizon_s, target),
            )
            for horizon_s in HORIZONS_S
        }
        self._level = Level([1 / memory for memory in memories])
        self._averages_log: list[float] = []
        self._at_s = -math.inf
        self._features = Features()
        self._spots = Spots()
        self._expert: Expert | None = None
        self._stored_experts: dict[str, Any] = {}  # by name; kept while their model is not loaded

    def add_expert(self, expert: Expert) -> None:
        """Let a model join the pool, with what `load` has read of it.

        Raises:
            ValueError: Its stored state is unusable. It has joined, and learns from scratch.
        """
        self._expert = expert
        stored = self._stored_experts.pop(expert.name, None)
        if stored is None:
            return
        try:
            weights = dict(zip(HORIZONS_S, map(float, stored["weights"]), strict=True))
            expert.load(stored["model"])
        except (KeyError, TypeError) as error:
            raise ValueError(f"this is no state of {expert.name}: {error!r}") from error
        for horizon_s, weight in weights.items():
            self._horizons[horizon_s].expert_weight = min(1.0, max(0.0, weight))

    def expert_weight(self, horizon_s: int) -> float | None:
        """Return the learnt model's share in a forecast; None without a model."""
        return None if self._expert is None else self._horizons[horizon_s].expert_weight

    @property
    def sample_count(self) -> int:
        """Samples learnt from."""
        return self._level.sample_count

    def observe(self, at_s: float, rate_mbit_s: float) -> None:
        """Learn from a sample; gaps are fine.

        Args:
            at_s: Its end. A clock that was set back costs only the forecasts under way.
            rate_mbit_s: What the link carried, 0 or more, while there was enough to send.
        """
        self.learn(Observation(at_s, rate_mbit_s))

    def measure(self, rate_mbit_s: float, *, is_only_evidence: bool = False) -> None:
        """Learn from an isolated measurement above 0; the earlier level may be out of date."""
        expected = None
        if self._averages_log and not is_only_evidence:
            expected = self.predict(FEATURE_HORIZON_S).predicted_mbit_s
        self._level.begin_at(self._spots.blend(expected, rate_mbit_s))
        self._averages_log = self._level.logarithms()
        self._features = Features()
        for horizon in self._horizons.values():
            horizon.opinion = None

    def learn(self, sample: Observation) -> None:
        """Like `observe`, with the TCP details that a learnt model uses."""
        at_s, rate_mbit_s = sample.at_s, sample.rate_mbit_s
        was_set_back, self._at_s = at_s < self._at_s, at_s
        self._spots.is_newest = False
        floor = self._level.floor
        for horizon in self._horizons.values():
            if was_set_back:
                horizon.outcomes.forget()
                horizon.ask_at_s = at_s
            for asked, actual in horizon.outcomes.observe(at_s, rate_mbit_s):
                _learn(horizon.learnt, asked, actual, floor)
                self._teach_expert(horizon, asked, math.log(max(actual, floor)))
        self._level.observe(rate_mbit_s)
        self._averages_log = self._level.logarithms()
        features = self._consult_expert(sample)
        for horizon in self._horizons.values():
            if at_s >= horizon.ask_at_s:
                horizon.ask_at_s = at_s + horizon.horizon_s / _FORECASTS_PER_HORIZON
                forecast = self.predict(horizon.horizon_s)
                horizon.outcomes.ask(
                    _Asked(
                        forecast,
                        self._averages_log,
                        rate_mbit_s,
                        self._pool_log(horizon.horizon_s),
                        features,
                        horizon.opinion,
                    )
                )

    def _pool_log(self, horizon_s: int) -> float:
        return float(sum(map(mul, self._horizons[horizon_s].learnt.weights, self._averages_log)))

    def _consult_expert(self, sample: Observation) -> list[float]:
        """Note the model's opinion for each horizon, and return the features it saw."""
        if self._expert is None:
            return []
        features = self._features.observe(sample, math.exp(self._pool_log(FEATURE_HORIZON_S)))
        self._expert.observe(features)
        for horizon in self._horizons.values():
            residual, interval = self._expert.predict(horizon.horizon_s)
            horizon.opinion = Opinion(_clipped(residual), interval)
        return features

    def _teach_expert(self, horizon: _Horizon, asked: _Asked, actual_log: float) -> None:
        if self._expert is None or asked.opinion is None:
            return
        residual = _clipped(actual_log - asked.pool_log)
        self._expert.learn(horizon.horizon_s, asked.features, residual)
        weights = [horizon.expert_weight, 1 - horizon.expert_weight]
        horizon.expert_weight = _reweighted(weights, [asked.opinion.residual, 0.0], residual)[0]

    def predict(self, horizon_s: int) -> Forecast:
        """Forecast what follows the last sample.

        Args:
            horizon_s: One of `HORIZONS_S`.

        Raises:
            ValueError: Nothing was observed yet.
        """
        if not self._averages_log:
            raise ValueError("nothing is known of the link yet: observe a sample first")
        horizon = self._horizons[horizon_s]
        mixed = self._pool_log(horizon_s)
        lower_log, upper_log = horizon.learnt.lower_log, horizon.learnt.upper_log
        if self._spots.is_newest:
            upper_log = self._spots.scatter
            lower_log = -upper_log
        if horizon.opinion is not None:
            residual, interval = horizon.opinion
            mixed += horizon.expert_weight * residual
            if interval is not None:
                lower_log += horizon.expert_weight * (interval[0] - lower_log)
                upper_log += horizon.expert_weight * (interval[1] - upper_log)
        predicted = math.exp(mixed)
        upper = min(predicted * math.exp(upper_log), _UPPER_MAX * self._level.largest)
        lower = predicted * math.exp(lower_log)
        return Forecast(horizon_s, predicted, lower, max(predicted, upper))

    def quality(self, horizon_s: int) -> Quality | None:
        """Return how good its forecasts were; None before the first was put to the test."""
        learnt = self._horizons[horizon_s].learnt
        if not learnt.scored_count or not learnt.actual:
            return None
        return Quality(
            learnt.scored_count,
            1 - learnt.error / learnt.actual,
            1 - learnt.last_value_error / learnt.actual,
            learnt.covered,
        )

    def dump(self) -> str:
        """Return all that was learnt, as JSON; `load` goes on from it."""
        learnt = [asdict(horizon.learnt) for horizon in self._horizons.values()]
        experts = dict(self._stored_experts)
        if self._expert is not None:
            weights = [horizon.expert_weight for horizon in self._horizons.values()]
            experts[self._expert.name] = {"weights": weights, "model": self._expert.dump()}
        # `load` refuses new fields in "level" and "horizons", but ignores other keys.
        state = {"level": asdict(self._level), "horizons": learnt, "experts": experts}
        state["spots"] = asdict(self._spots)
        return json.dumps(_rounded(state), separators=(",", ":"))

    def load(self, text: str) -> None:
        """Go on from what `dump` returned; call it before `add_expert`.

        Raises:
            ValueError: It is from a forecaster of another kind; nothing has changed.
        """
        try:
            state = json.loads(text)
            level = Level(**state["level"])
            horizons = [_Learnt(**one) for one in state["horizons"]]
            experts = dict(state.get("experts", {}))
            spots = Spots(**state.get("spots", {}))
        except (KeyError, TypeError) as error:
            raise ValueError(f"this is no state of a forecaster: {error!r}") from error
        averages = [level.averages, *(one.weights for one in horizons)]
        if (
            level.gains != _rounded(self._level.gains)
            or len(horizons) != len(HORIZONS_S)
            or any(len(one) != len(level.gains) for one in averages)
        ):
            raise ValueError("the state has other averages or horizons")
        self._level, self._stored_experts = level, experts
        self._spots = spots
        for horizon, learnt in zip(self._horizons.values(), horizons, strict=True):
            horizon.learnt = learnt
        self._averages_log = level.logarithms()


def _learn(learnt: _Learnt, asked: _Asked, actual: float, floor: float) -> None:
    """Learn from one forecast what its outcome says of weights, interval and quality."""
    forecast = asked.forecast
    actual_log = math.log(max(actual, floor))
    learnt.weights = _reweighted(learnt.weights, asked.averages_log, actual_log)

    miss = (1 - NOMINAL_COVERAGE) / 2
    is_below, is_above = actual < forecast.lower_mbit_s, actual > forecast.upper_mbit_s
    step = _QUANTILE_STEP * max(_WIDTH_MIN, learnt.upper_log - learnt.lower_log)
    lower_log = learnt.lower_log - step * (is_below - miss)
    upper_log = learnt.upper_log + step * (is_above - miss)
    learnt.lower_log = min(0.0, max(-_BOUND_MAX, lower_log))
    learnt.upper_log = max(0.0, min(_BOUND_MAX, upper_log))

    learnt.scored_count += 1
    gain = max(1 / learnt.scored_count, 1 / _SCORE_MEMORY)
    learnt.actual += gain * (actual - learnt.actual)
    learnt.error += gain * (abs(actual - forecast.predicted_mbit_s) - learnt.error)
    learnt.last_value_error += gain * (abs(actual - asked.last_value) - learnt.last_value_error)
    learnt.covered += gain * (1 - is_below - is_above - learnt.covered)


def _reweighted(weights: list[float], forecasts_log: list[float], actual_log: float) -> list[float]:
    """Take one step of fixed-share exponential weights."""
    kept = [
        weight * math.exp(-_LEARNING_RATE * min(_LOSS_MAX, abs(forecast - actual_log)))
        for weight, forecast in zip(weights, forecasts_log, strict=True)
    ]
    whole, shared = sum(kept), _WEIGHT_SHARED / len(kept)
    return [(1 - _WEIGHT_SHARED) * weight / whole + shared for weight in kept]


def _clipped(ratio_log: float) -> float:
    return max(-_BOUND_MAX, min(_BOUND_MAX, ratio_log))


def _rounded(value: Any) -> Any:
    """Keep six digits: a state is written every second."""
    if isinstance(value, float):
        return float(f"{value:.6g}")
    if isinstance(value, dict):
        return {name: _rounded(one) for name, one in value.items()}
    return [_rounded(one) for one in value] if isinstance(value, list) else value
