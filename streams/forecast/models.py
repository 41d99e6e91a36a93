"""Loads the learnt models on demand, because their libraries are slow to import or optional."""

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from schemas.errors import ConfigError
from streams.forecast.expert import Expert

ExpertFactory = Callable[[], Expert]

_MODEL_BYTES_MAX: Final = 16 << 20


def load_river() -> ExpertFactory:
    """Import river. This takes about a second, so do not call it on an event loop."""
    from streams.forecast.online import RiverExpert  # noqa: PLC0415

    return RiverExpert


def load_lstm(path: Path, field: str) -> ExpertFactory:
    """Load a trained LSTM; `field` is the setting or option that named the file.

    Raises:
        ConfigError: The extra `lstm` is not installed, or the file is not a usable model.
    """
    try:
        from streams.forecast.lstm import LstmExpert, LstmModel  # noqa: PLC0415
    except ImportError as error:
        raise ConfigError(field, str(path), missing_extra("lstm", error)) from error
    try:
        with path.open("rb") as file:
            return partial(LstmExpert, LstmModel(file.read(_MODEL_BYTES_MAX)))
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) else error
        remedy = f"{reason}; give a file that `dwcp forecast train` wrote"
        raise ConfigError(field, str(path), remedy) from error


def missing_extra(extra: str, error: ImportError) -> str:
    """Return the remedy for an optional dependency that cannot be imported."""
    return (
        f"this needs the extra `{extra}` ({error}): pip install 'dwcp[{extra}] @ git+URL', or "
        f"pip install '.[{extra}]' in a clone"
    )
