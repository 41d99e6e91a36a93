"""The default expert: river's online linear regression on the pool's residual.

Importing this module imports river and SciPy, which is slow. Use `streams.forecast.models`.
"""

import math
from typing import Any, Final

from river import linear_model, optim

from streams.forecast.expert import Opinion
from streams.forecast.features import FEATURES
from streams.forecast.forecaster import HORIZONS_S

_LEARNING_RATE: Final = 0.1
_HUBER_EPSILON: Final = 0.05  # mostly the absolute error, which accuracy is scored by


class RiverExpert:
    """One regression per horizon; see `Expert`. Zero weights agree with the pool."""

    name = "river"

    def __init__(self) -> None:
        self._models = {horizon_s: _regression() for horizon_s in HORIZONS_S}
        self._features: dict[str, float] = {}

    def observe(self, features: list[float]) -> None:
        """See `Expert`."""
        self._features = _named(features)

    def predict(self, horizon_s: int) -> Opinion:
        """See `Expert`."""
        return Opinion(self._models[horizon_s].predict_one(self._features))

    def learn(self, horizon_s: int, features: list[float], residual: float) -> None:
        """See `Expert`."""
        # Normalising the step keeps one outage, where all features are large, from dominating.
        weight = 1 / (1 + sum(value * value for value in features))
        self._models[horizon_s].learn_one(_named(features), residual, w=weight)

    def dump(self) -> list[list[float]]:
        """Return the weights of each horizon; plain SGD has no other state."""
        by_horizon = [model.weights for model in self._models.values()]
        return [[weights.get(name, 0.0) for name in FEATURES] for weights in by_horizon]

    def load(self, state: Any) -> None:
        """See `Expert`."""
        try:
            by_horizon = dict(zip(HORIZONS_S, map(_named, state), strict=True))
            is_finite = all(math.isfinite(weight) for weights in state for weight in weights)
        except TypeError as error:
            raise ValueError(f"the weights are not lists of numbers: {error}") from error
        if not is_finite:
            raise ValueError("a weight is not finite")
        for horizon_s, weights in by_horizon.items():
            self._models[horizon_s]._weights.update(weights)  # noqa: SLF001 - river has no setter


def _regression() -> Any:
    """No L2: river does not scale it by a sample's weight, so it would outweigh the gradient."""
    return linear_model.LinearRegression(
        optim.SGD(_LEARNING_RATE), optim.losses.Huber(_HUBER_EPSILON), intercept_lr=0.0
    )


def _named(values: list[float]) -> dict[str, float]:
    return dict(zip(FEATURES, values, strict=True))
