"""What the pool of moving averages needs from a learnt model."""

from typing import Any, NamedTuple, Protocol


class Opinion(NamedTuple):
    """A model's forecast, as natural logarithms of ratios.

    Attributes:
        residual: The forecast relative to the pool's.
        interval: The lower and upper bound relative to the forecast, if the model has them.
    """

    residual: float
    interval: tuple[float, float] | None = None


class Expert(Protocol):
    """A model of one link that predicts the pool's error from the link's features."""

    name: str

    def observe(self, features: list[float]) -> None:
        """Take the features of the newest sample."""

    def predict(self, horizon_s: int) -> Opinion:
        """Return the opinion on what follows the newest sample."""

    def learn(self, horizon_s: int, features: list[float], residual: float) -> None:
        """Learn the pool's true error for features that were observed `horizon_s` ago."""

    def dump(self) -> Any:
        """Return what was learnt, as JSON values."""

    def load(self, state: Any) -> None:
        """Continue from a `dump`.

        Raises:
            ValueError: The state is not of this model. The model is unchanged.
        """
