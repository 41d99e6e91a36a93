"""Translations of older spellings, applied in order before a configuration is validated."""

from collections.abc import Callable
from typing import Any, Final

# Each returns new settings and leaves its argument unchanged. It may raise `ConfigError`.
REWRITES: Final[tuple[Callable[[dict[str, Any]], dict[str, Any]], ...]] = ()
