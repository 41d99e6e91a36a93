"""Runs a trained LSTM with ONNX Runtime. Needs the extra `lstm`; use `streams.forecast.models`."""

import json
from collections import deque
from typing import Any, Final

import numpy as np
import onnxruntime

from streams.forecast.expert import Opinion
from streams.forecast.features import FEATURES
from streams.forecast.forecaster import HORIZONS_S

STEPS: Final = 20  # samples that the network sees
METADATA_KEY: Final = "dwcp.forecast"
SIGNATURE: Final = json.dumps({"features": [*FEATURES], "steps": STEPS, "horizons_s": HORIZONS_S})
OUTPUT_SHAPE: Final = (len(HORIZONS_S), 3)  # the residual, and the distances to both bounds
_DISTANCE_MAX: Final = 3.0


class LstmModel:
    """A network that all links of a node share.

    Raises:
        ValueError: The content is not a model that `dwcp forecast train` wrote.
    """

    def __init__(self, content: bytes) -> None:
        options = onnxruntime.SessionOptions()
        options.intra_op_num_threads = options.inter_op_num_threads = 1
        options.log_severity_level = 4  # errors are raised, not printed as well
        try:
            self._session = onnxruntime.InferenceSession(
                content, options, providers=["CPUExecutionProvider"]
            )
            signature = self._session.get_modelmeta().custom_metadata_map.get(METADATA_KEY)
            trial = self.run([[0.0] * len(FEATURES)] * STEPS) if signature == SIGNATURE else None
        except Exception as error:  # ONNX Runtime's errors have no common base class
            raise ValueError("not a valid ONNX model") from error
        if trial is None:
            raise ValueError("an ONNX model, but not for DWCP's features and horizons")
        if trial.shape != OUTPUT_SHAPE or not np.isfinite(trial).all():
            raise ValueError("the model's weights are damaged")

    def run(self, window: list[list[float]]) -> Any:
        """Return an array of `OUTPUT_SHAPE` for the features of the last `STEPS` samples."""
        return self._session.run(None, {"features": np.array([window], np.float32)})[0][0]


class LstmExpert:
    """One link's view of the network; see `Expert`. It does not learn at run time."""

    name = "lstm"

    def __init__(self, model: LstmModel) -> None:
        self._model = model
        self._window: deque[list[float]] = deque(maxlen=STEPS)
        self._outputs: list[list[float]] = []

    def observe(self, features: list[float]) -> None:
        """See `Expert`. The first sample fills the window, as in training."""
        self._window.extend([features] * (1 if self._window else STEPS))
        outputs = np.nan_to_num(self._model.run(list(self._window)))
        self._outputs = outputs.clip(-_DISTANCE_MAX, _DISTANCE_MAX).tolist()

    def predict(self, horizon_s: int) -> Opinion:
        """See `Expert`."""
        residual, below, above = self._outputs[HORIZONS_S.index(horizon_s)]
        return Opinion(residual, (-below, above))

    def learn(self, horizon_s: int, features: list[float], residual: float) -> None:
        """Do nothing: the weights are fixed."""

    def dump(self) -> None:
        """Return nothing: the model file holds all."""

    def load(self, state: Any) -> None:
        """Do nothing; see `dump`."""
