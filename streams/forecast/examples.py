"""Turns recorded links into training examples for the LSTM."""

import math
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

import numpy as np

from streams.forecast.backtest import Observations
from streams.forecast.features import Features, Observation
from streams.forecast.forecaster import FEATURE_HORIZON_S, HORIZONS_S, LinkForecaster
from streams.forecast.lstm import STEPS
from streams.forecast.outcomes import Outcomes

_RESIDUAL_MAX: Final = 3.0


class Examples(NamedTuple):
    """Training data. Windows are kept as indexes, because they overlap.

    Attributes:
        features: One row per sample.
        windows: For each example, the rows of its last `STEPS` samples.
        residuals: For each example and horizon, log(outcome / pool's forecast); NaN if unknown.
    """

    features: Any
    windows: Any
    residuals: Any


def make_examples(links: Iterable[Observations]) -> Examples:
    """Return an example for each sample that has an outcome. No link may be empty."""
    parts, row_count = [], 0
    for samples in links:
        features, residuals = _replay(samples)
        windows = np.maximum(np.arange(len(samples))[:, None] + np.arange(1 - STEPS, 1), 0)
        has_outcome = ~np.isnan(residuals).all(axis=1)
        parts.append((features, row_count + windows[has_outcome], residuals[has_outcome]))
        row_count += len(samples)
    return Examples(*map(np.concatenate, zip(*parts, strict=True)))


def _replay(samples: Observations) -> tuple[Any, Any]:
    pool, features, rows = LinkForecaster(), Features(), []
    outcomes = [Outcomes[tuple[int, float]](horizon_s, "window") for horizon_s in HORIZONS_S]
    residuals = np.full((len(samples), len(HORIZONS_S)), np.nan, np.float32)
    for row, sample in enumerate(Observation(*fields) for fields in samples):
        pool.learn(sample)
        rows.append(features.observe(sample, pool.predict(FEATURE_HORIZON_S).predicted_mbit_s))
        for column, pending in enumerate(outcomes):
            for (asked_row, predicted), actual in pending.observe(sample.at_s, sample.rate_mbit_s):
                residuals[asked_row, column] = math.log(max(actual, 1e-6) / predicted)
            pending.ask((row, pool.predict(HORIZONS_S[column]).predicted_mbit_s))
    return np.array(rows, np.float32), residuals.clip(-_RESIDUAL_MAX, _RESIDUAL_MAX)
