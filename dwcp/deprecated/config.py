"""Translate the first release's configuration keys into today's."""

import math
from collections.abc import Callable
from typing import Annotated, Any, Final, Literal, NamedTuple

from pydantic import Field, TypeAdapter, ValidationError

_INTERVALS_S: Final = {"default": 300.0, "production": 180.0, "multi-region": 120.0}
_BASELINE_KIB_MAX: Final = 1_024
_SESSION_S_MIN: Final = 6  # Kafka's default minimum; the first release accepted 1


class OldKey(NamedTuple):
    """A deprecated key.

    Attributes:
        value_type: The values it accepted.
        replacement: Today's key; None if it no longer has an effect.
        convert: Returns the replacement's value, or None to keep its default.
    """

    value_type: Any
    replacement: str | None = None
    convert: Callable[[Any], Any] = lambda _: None


# Where two keys have the same replacement, the first wins.
OLD_KEYS: Final = {
    "group.exactly_once": OldKey(bool),
    "hde.rate_mbit_s": OldKey(Annotated[float, Field(ge=0)]),
    "hde.typed": OldKey(bool, "hde.bandwidth_threshold", lambda typed: None if typed else 1.0),
    "hde.dictionary_size": OldKey(
        Annotated[int, Field(ge=0, le=262_144)],
        "baselines.size_kib",
        lambda size_bytes: math.ceil(size_bytes / 1_024) or None,
    ),
    "baselines.documents_kib": OldKey(
        Annotated[int, Field(ge=1, le=8_192)],
        "baselines.size_kib",
        lambda size_kib: min(size_kib, _BASELINE_KIB_MAX),
    ),
    "baselines.preset": OldKey(
        Literal["default", "production", "multi-region"], "baselines.interval_s", _INTERVALS_S.get
    ),
}


def translate_config(content: dict[str, Any]) -> tuple[dict[str, Any], list[str]]:
    """Return a copy of a configuration with today's keys, and a warning for each old one.

    A current key wins over an old one. An old key with an invalid value stays where it is, so
    that validation refuses the file.
    """
    sections = {name: dict(value) for name, value in content.items() if isinstance(value, dict)}
    warnings = []
    if sections.get("baselines", {}).get("interval_s", 0) is None:
        del sections["baselines"]["interval_s"]
        warnings.append("baselines.interval_s: null is deprecated: remove it")
    timeout_s = sections.get("group", {}).get("session_timeout_s", 0)
    if type(timeout_s) in (int, float) and 1 <= timeout_s < _SESSION_S_MIN:
        sections["group"]["session_timeout_s"] = _SESSION_S_MIN
        warnings.append(f"group.session_timeout_s: {timeout_s} is raised to {_SESSION_S_MIN}")
    for key, old in OLD_KEYS.items():
        section, name = key.split(".")
        if name not in sections.get(section, {}):
            continue
        try:
            value = old.convert(
                TypeAdapter(old.value_type).validate_python(sections[section][name])
            )
        except ValidationError:
            continue
        del sections[section][name]
        if old.replacement is None or value is None:
            warnings.append(f"{key} is deprecated and has no effect: remove it")
            continue
        section, name = old.replacement.split(".")
        if isinstance(content.get(section) or {}, dict):
            value = sections.setdefault(section, {}).setdefault(name, value)
        warnings.append(f"{key} is deprecated: replace it with {old.replacement}: {value}")
    return content | sections, warnings
