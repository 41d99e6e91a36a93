"""Loads NovaCron's original `dwcp:` block, as the table in `original_keys` describes."""

import copy
import difflib
import math
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final

from dwcp.config.messages import redacted
from dwcp.config.original_keys import ORIGINAL_KEYS
from schemas.errors import ConfigError

_UNITS_S: Final = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "ms": 1e-3, "s": 1, "m": 60, "h": 3_600}
_DURATION: Final = rf"(\d++(?:\.\d++)?)({'|'.join(_UNITS_S)})"
_SECTIONS: Final = {key.partition(".")[0] for key in ORIGINAL_KEYS if "." in key}


def _same(value: Any) -> Any:
    return value


def _flag(value: Any) -> bool:
    if not isinstance(value, bool):
        raise TypeError("write true or false")
    return value


def _count(value: Any) -> int:
    if type(value) is not int or value < 0:
        raise ValueError("write a whole number from 0 up")
    return value


def _seconds(value: Any) -> float:
    if not re.fullmatch(f"0|(?:{_DURATION})+", str(value)):
        raise ValueError("write a duration with its unit, such as 200ms, 30s or 1h30m")
    return sum(float(number) * _UNITS_S[unit] for number, unit in re.findall(_DURATION, str(value)))


def _milliseconds(value: Any) -> int:
    return round(_seconds(value) * 1_000)


def _zstd_level(value: Any) -> int:
    levels = {"0": 0, "1": 1, "2": 3, "3": 9, "none": 0, "fast": 1, "balanced": 3, "max": 9}
    if str(value) not in levels:
        raise ValueError("write 0 (none), 1 (fast), 2 (balanced) or 3 (max)")
    return levels[str(value)]


def _peers(endpoints: Any) -> dict[str, Any]:
    try:
        return {
            region: f"{at['address']}:{at['port']}" if isinstance(at, dict) else at
            for region, at in endpoints.items()
        }
    except (AttributeError, KeyError) as error:
        raise ValueError("write {us-east: {address: host, port: 7400}}") from error


# Where several keys lead to one setting, the first of them here wins.
_CONVERSIONS: Final[dict[str, tuple[str, Callable[[Any], Any]]]] = {
    "enabled": ("link.enabled", _flag),
    "cluster_id": ("region", _same),
    "cluster_endpoints": ("peers", _peers),
    "hde_enabled": ("hde.enabled", _flag),
    "compression.enabled": ("hde.enabled", _flag),
    "log_compression": ("hde.enabled", _flag),
    "dictionary_size": ("baselines.size_kib", lambda size: math.ceil(_count(size) / 1_024)),
    "baseline_interval": ("baselines.interval_s", _seconds),
    "compression.baseline_interval": ("baselines.interval_s", _seconds),
    "compression.dictionary_update_interval": ("baselines.interval_s", _seconds),
    "compression.max_delta_chain": ("baselines.chain_max", _count),
    "compression_level": ("hde.compression_level", _count),
    "compression.level": ("hde.compression_level", _zstd_level),
    "bandwidth_threshold": ("hde.bandwidth_threshold", _same),
    "data_streams": ("link.data_streams_max", _count),
    "transport.max_streams": ("link.data_streams_max", _count),
    "transport.min_streams": ("link.data_streams_min", _count),
    "transport.initial_streams": ("link.data_streams_min", _count),
    "transport.congestion_algorithm": ("link.congestion_control", _same),
    "transport.pacing_rate": ("link.pacing_mbit_s", lambda rate: _count(rate) * 8 / 1e6),
    "connection_timeout": ("link.connect_ms", _milliseconds),
    "transport.connect_timeout": ("link.connect_ms", _milliseconds),
    "transport.read_timeout": ("link.silence_ms", _milliseconds),
    "transport.write_timeout": ("link.stall_ms", _milliseconds),
    "tls_enabled": ("link.plain", lambda enabled: not _flag(enabled)),
    "certificate_path": ("link.tls.cert", _same),
    "private_key_path": ("link.tls.key", _same),
    "ca_path": ("link.tls.ca", _same),
    "prediction.enabled": ("forecast.enabled", _flag),
    "sync.enabled": ("state.replicated", _flag),
    "consensus.enabled": ("consensus.enabled", _flag),
    "partition.enabled": ("placement.enabled", _flag),
    "partition.rebalance_threshold": ("placement.rebalance_above", _same),
    "partition.rebalance_interval": ("placement.interval_s", _seconds),
}
# What `false` sets. These go before the conversions.
_SWITCHES: Final[dict[str, dict[str, int]]] = {
    "amst_enabled": {"link.data_streams_max": 1, "link.data_streams_min": 1},
    "adaptive_mode": {"hde.bandwidth_threshold": 1},
    "compression.enable_adaptive": {"hde.bandwidth_threshold": 1},
    "compression.enable_delta_encoding": {"hde.bandwidth_threshold": 1},
    "compression.enable_dictionary": {"baselines.interval_s": 0},
    "transport.enable_pacing": {"link.pacing_mbit_s": 0},
}
# NovaCron allows more than these.
_CEILINGS: Final = {
    "link.data_streams_max": 16,
    "link.data_streams_min": 16,
    "baselines.size_kib": 1_024,
    "baselines.chain_max": 100,
}
# These decide what leaves the region and how, so a contradiction is an error.
_SAFEGUARDS: Final = ("link.plain", "link.enabled", "state.replicated")


@dataclass
class Translation:
    """Settings under today's names; `origins` has the original key of each translated one."""

    content: dict[str, Any]
    problems: list[ConfigError] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    origins: dict[str, str] = field(default_factory=dict)

    def traced(self, problem: ConfigError) -> ConfigError:
        """Name the key that the user wrote, in an error about a translated setting."""
        if problem.field not in self.origins:
            return problem
        remedy = f"{problem.remedy} (set by {self.origins[problem.field]})"
        return ConfigError(problem.field, problem.value, remedy)

    def put(self, origin: str, setting: str, value: Any) -> None:
        """Set a value unless it is set already; raises `ValueError` if that is unsafe."""
        if setting in _CEILINGS and value > _CEILINGS[setting]:
            value = _CEILINGS[setting]
            self.warnings.append(f"{origin} is lowered: {setting} is at most {value}")
        *parents, name = setting.split(".")
        section = self.content
        for parent in parents:
            section = section.setdefault(parent, {})
            if not isinstance(section, dict):
                return  # validation reports it
        if name not in section:
            section[name], self.origins[setting] = value, origin
        elif section[name] != value:
            winner = self.origins.get(setting, setting)
            if setting in _SAFEGUARDS:
                raise ValueError(f"it contradicts {winner}: keep one")
            self.warnings.append(f"{origin} has no effect: {winner} takes precedence")


def translate_novacron(content: dict[str, Any]) -> Translation:
    """Translate a `dwcp:` block, and the original keys beside it.

    Without that block nothing is translated: a stray `enabled: false` is an indentation slip.
    """
    if not isinstance(content.get("dwcp", ""), dict | None):
        return Translation(content)
    translation = Translation(copy.deepcopy(content))
    order = {key: at for at, key in enumerate([*_SWITCHES, *_CONVERSIONS])}
    entries = list(_take_original_keys(translation.content))
    entries.sort(key=lambda entry: order.get(entry[0].removeprefix("dwcp."), len(order)))
    for origin, value in entries:
        try:
            _translate(translation, origin, value)
        except (ValueError, TypeError, OverflowError) as error:
            translation.problems.append(ConfigError(origin, redacted(origin, value), str(error)))
        if len(translation.problems) > len(ORIGINAL_KEYS):
            break  # not such a block at all; suggesting a key for each entry takes long
    return translation


def _take_original_keys(content: dict[str, Any]) -> Iterator[tuple[str, Any]]:
    """Remove the original keys from the settings, and yield them by their dotted names."""
    for name, value in (content.pop("dwcp") or {}).items():
        if name in _SECTIONS and isinstance(value, dict | None):
            yield from ((f"dwcp.{name}.{key}", child) for key, child in (value or {}).items())
        else:
            yield f"dwcp.{name}", value
    for key in ORIGINAL_KEYS:
        parent, _, name = key.rpartition(".")
        section = content.get(parent) if parent else content
        if isinstance(section, dict) and name in section:
            yield key, section.pop(name)
            if parent and not section:
                del content[parent]


def _translate(translation: Translation, origin: str, value: Any) -> None:
    key = origin.removeprefix("dwcp.")
    if key in _SWITCHES:
        if not _flag(value):
            for setting, off in _SWITCHES[key].items():
                translation.put(origin, setting, off)
    elif key in _CONVERSIONS:
        setting, convert = _CONVERSIONS[key]
        translation.put(origin, setting, convert(value))
    elif key in ORIGINAL_KEYS:
        translation.warnings.append(f"{origin} has no effect; {ORIGINAL_KEYS[key]}")
    else:
        near = difflib.get_close_matches(key, ORIGINAL_KEYS, 1, cutoff=0.8)
        hint = f"did you mean {near[0]!r}?" if near else "DWCP's own settings go beside `dwcp:`"
        raise ValueError(f"NovaCron has no such key: {hint}")


def original_table() -> str:
    """Return the table of `docs/novacron.md`; a test fails when the page is stale."""
    rows = [
        f"| {key} | {advice.removeprefix('write ')} |"
        for key, advice in ORIGINAL_KEYS.items()
        if key in _SWITCHES or key in _CONVERSIONS
    ]
    return "\n".join(["| key | replacement |", "|---|---|", *rows]) + "\n"
