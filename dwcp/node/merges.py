"""A service's own merge functions, named in the configuration."""

import importlib
import json
from collections.abc import Mapping
from typing import Any

import structlog

from schemas.errors import ConfigError
from schemas.safe_text import HIDDEN
from streams.state.crdt.field_types import Merge

log = structlog.get_logger(__name__)


def load_merges(named: Mapping[str, str]) -> dict[str, Merge]:
    """Import the function of each entity type.

    Args:
        named: `module:function` by entity type.

    Raises:
        ConfigError: It cannot be imported.
    """
    found: dict[str, Merge] = {}
    for entity_type, name in named.items():
        module, _, function = name.partition(":")
        try:
            found[entity_type] = _guarded(name, getattr(importlib.import_module(module), function))
        except (ImportError, AttributeError, ValueError) as error:
            remedy = f"write module:function, importable on this node ({error})"
            raise ConfigError(f"state.merges.{entity_type}", name, remedy) from error
    return found


def _guarded(name: str, merge: Merge) -> Merge:
    """Show readers the values themselves where a service's function fails, or returns no JSON."""

    def call(path: str, values: list[Any]) -> Any:
        try:
            merged = merge(path, list(values))
            json.dumps(merged, allow_nan=False)
        except MemoryError:
            raise
        except Exception:
            log.exception("merge.failed", function=name, path=HIDDEN)
            return values
        return merged

    return call
