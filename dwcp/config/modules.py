"""The settings of forecasts, placement and memory."""

from collections.abc import Iterator
from pathlib import Path
from typing import Literal

from pydantic import Field

from dwcp.config.access import Section
from schemas.errors import ConfigError
from streams.forecast.models import ExpertFactory, load_lstm


class ForecastConfig(Section):
    """What links will carry in the next minute."""

    enabled: bool = Field(default=True, description="false: links are not forecast")
    model: Literal["river", "lstm", "pool"] = Field(
        "river",
        description="river: moving averages corrected by online learning; lstm: corrected by a "
        "trained network; pool: the averages alone",
    )
    model_path: Path | None = Field(
        None, description="for lstm: the file that `dwcp forecast train` wrote"
    )

    def problems(self) -> Iterator[ConfigError]:
        """See `Section`."""
        if self.model == "lstm" and self.model_path is None:
            remedy = "forecast.model: lstm needs the file that `dwcp forecast train` wrote"
            yield ConfigError("forecast.model_path", None, remedy)
        if self.model_path is not None and "model" not in self.model_fields_set:
            remedy = "set forecast.model: lstm to use this file"
            yield ConfigError("forecast.model_path", str(self.model_path), remedy)

    def lstm(self) -> ExpertFactory | None:
        """Load the LSTM, if it is selected.

        Raises:
            ConfigError: The extra `lstm` is missing, or the file is not a usable model.
        """
        if not self.enabled or self.model != "lstm" or self.model_path is None:
            return None
        return load_lstm(self.model_path, "forecast.model_path")


class MemoryConfig(Section):
    """How much memory a node may take; see docs/sizing.md."""

    budget_mib: int | None = Field(
        None,
        ge=1,
        le=1 << 30,
        description="resident memory of a node; health degrades at 85 % of it, or of the "
        "cgroup's limit or an rlimit",
    )


class PlacementConfig(Section):
    """Where the tasks of a graph run."""

    enabled: bool = Field(default=True, description="false: this node places no tasks")
    interval_s: float = Field(
        600.0, ge=5, allow_inf_nan=False, description="time between rebalance checks"
    )
    rebalance_above: float = Field(
        0.15,
        gt=0,
        le=10,
        description="move tasks when a run takes this fraction longer than it could",
    )
