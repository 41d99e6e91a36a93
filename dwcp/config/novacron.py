"""Loads a file of NovaCron's: its `dwcp:` block, and the sections beside that.

A key is translated, or gets a warning. It is refused if ignoring it could turn a safeguard off.

A key is refused if it contradicts `link.enabled`, `link.plain` or `state.replicated`, or if it is
unknown and looks like a security setting, a misspelling or one of DWCP's own. A protection that the
node does not give is refused too. It is only a warning in a file that has no keys but those of
NovaCron's Go structs `Config` and `FederationConfiguration`, because such a node must still start
after an upgrade.
"""

import copy
import difflib
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, Final, NamedTuple

from dwcp.config import novacron_values as read
from dwcp.config.access import Section
from dwcp.config.messages import redacted, section_type
from dwcp.config.novacron_keys import ADVICE, ALIASES, FOREIGN_SECTIONS, SHARED_SECTIONS, snake_case
from dwcp.config.novacron_security import DEMANDS, Demand, is_protective, protective_keys
from dwcp.config.original_keys import ORIGINAL_KEYS
from schemas.errors import ConfigError

# Where several keys lead to one setting, the first of them here wins.
_CONVERSIONS: Final[dict[str, tuple[str, Callable[[Any], Any]]]] = {
    "enabled": ("link.enabled", read.flag),
    "cluster_id": ("region", read.same),
    "cluster_endpoints": ("peers", read.peers),
    "hde_enabled": ("hde.enabled", read.flag),
    "compression.enabled": ("hde.enabled", read.flag),
    "log_compression": ("hde.enabled", read.flag),
    "dictionary_size": ("baselines.size_kib", read.kibibytes),
    "baseline_interval": ("baselines.interval_s", read.seconds),
    "compression.baseline_interval": ("baselines.interval_s", read.seconds),
    "compression.dictionary_update_interval": ("baselines.interval_s", read.seconds),
    "compression.delta_encoding.baseline_interval_sec": ("baselines.interval_s", read.count),
    "compression.dictionary.update_interval_sec": ("baselines.interval_s", read.count),
    "compression.max_delta_chain": ("baselines.chain_max", read.count),
    "compression_level": ("hde.compression_level", read.count),
    "compression.level": ("hde.compression_level", read.zstd_level),
    "bandwidth_threshold": ("hde.bandwidth_threshold", read.same),
    "data_streams": ("link.data_streams_max", read.count),
    "transport.max_streams": ("link.data_streams_max", read.count),
    "transport.min_streams": ("link.data_streams_min", read.count),
    "transport.initial_streams": ("link.data_streams_min", read.count),
    "transport.congestion_algorithm": ("link.congestion_control", read.same),
    "transport.pacing_rate": ("link.pacing_mbit_s", read.megabits),
    "transport.packet_pacing.rate_limit_mbps": ("link.pacing_mbit_s", read.same),
    "connection_timeout": ("link.connect_ms", read.milliseconds),
    "transport.connect_timeout": ("link.connect_ms", read.milliseconds),
    "transport.read_timeout": ("link.silence_ms", read.milliseconds),
    "transport.write_timeout": ("link.stall_ms", read.milliseconds),
    "tls_enabled": ("link.plain", lambda enabled: not read.flag(enabled)),
    "certificate_path": ("link.tls.cert", read.path),
    "private_key_path": ("link.tls.key", read.path),
    "ca_path": ("link.tls.ca", read.path),
    "prediction.enabled": ("forecast.enabled", read.flag),
    "sync.enabled": ("state.replicated", read.flag),
    "consensus.enabled": ("consensus.enabled", read.flag),
    "partition.enabled": ("placement.enabled", read.flag),
    "partition.rebalance_threshold": ("placement.rebalance_above", read.same),
    "partition.rebalance_interval": ("placement.interval_s", read.seconds),
    "partition.rebalance_interval_sec": ("placement.interval_s", read.count),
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
_ZSTD_LEVEL_MAX: Final = 19
# These ask for automatic baselines, unless they are 0.
_BASELINE_INTERVALS: Final = (
    "baseline_interval",
    "compression.baseline_interval",
    "compression.delta_encoding.baseline_interval_sec",
)
# How long these leave a failure unnoticed. In NovaCron, their keys only limit one read or write.
_UNNOTICED: Final = {"link.silence_ms": "a dead link", "link.stall_ms": "a stalled TCP stream"}

_EFFECTIVE: Final = {*_SWITCHES, *_CONVERSIONS, *DEMANDS}
_KEYS: Final = {*_EFFECTIVE, *ORIGINAL_KEYS, *ALIASES, *ADVICE}
_SECTIONS: Final = {key[: dot.start()] for key in _KEYS for dot in re.finditer(r"\.", key)}
# A slip in one of these names would lose a setting.
_WEIGHTY: Final = {*_EFFECTIVE, *_SECTIONS, *(key for key in ALIASES if ALIASES[key] in _EFFECTIVE)}
_RELEASED: Final = {*ORIGINAL_KEYS, "consensus.enabled"}
_MISPLACED: Final = ("residency", "compliance", "encryption", "link")
_BESIDE: Final = "DWCP's own settings go beside `dwcp:`, without indentation"
_ENTRIES_MAX: Final = 2 * len(_KEYS)
_NAMED_MAX: Final = 20


class Entry(NamedTuple):
    """A setting of NovaCron's.

    Attributes:
        origin: Its dotted name as written.
        key: Its name in the tables.
    """

    origin: str
    key: str
    value: Any


@dataclass
class Translation:
    """Settings under today's names; `origins` has the original key of each translated one."""

    content: dict[str, Any]
    problems: list[ConfigError] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    origins: dict[str, str] = field(default_factory=dict)
    demands: dict[Demand, Entry] = field(default_factory=dict)
    is_released_form: bool = False
    enables_dictionary: bool | None = None
    has_baseline_interval: bool = False

    @property
    def asks_for_baselines(self) -> bool:
        """Whether NovaCron's keys ask for automatic baselines. Its switch has the last word."""
        if self.enables_dictionary is None:
            return self.has_baseline_interval
        return self.enables_dictionary

    def warn_of_timeouts(self, config: Section) -> None:
        """Warn of each translated setting that changes how long a failure goes unnoticed."""
        for setting, failure in _UNNOTICED.items():
            if setting not in self.origins:
                continue
            section_name, name = setting.split(".")
            section = getattr(config, section_name)
            time_ms, default_ms = getattr(section, name), type(section).model_fields[name].default
            if time_ms != default_ms:
                self.warnings.append(
                    f"{self.origins[setting]} sets {setting}, so {failure} is noticed after "
                    f"{time_ms / 1_000:g} s: remove it for the default of {default_ms / 1_000:g} s"
                )

    def enforce(self, config: Section) -> None:
        """Refuse the security settings that the resulting configuration does not keep."""
        for demand, entry in self.demands.items():
            if demand.is_met(config):
                continue
            if self.is_released_form:  # its node must still start after an upgrade
                self.warnings.append(f"{entry.origin} is not kept: {demand.remedy}")
            else:
                self.refuse(entry, f"this protection is not kept: {demand.remedy}")

    def refuse(self, entry: Entry, remedy: str) -> None:
        """Add an error about a setting."""
        self.problems.append(ConfigError(entry.origin, redacted(entry.origin, entry.value), remedy))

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


def translate_novacron(model: type[Section], content: dict[str, Any]) -> Translation:
    """Translate a `dwcp:` block, and NovaCron's keys beside it, into the settings of a model.

    Without that block nothing is translated: a stray `enabled: false` is an indentation slip.
    """
    if not isinstance(content.get("dwcp", ""), dict | None):
        return Translation(content)
    translation = Translation(copy.deepcopy(content))
    entries = list(_take_entries(translation.content))
    if len(entries) > _ENTRIES_MAX:  # suggesting a key for each would take long
        remedy = f"give at most {_ENTRIES_MAX} of NovaCron's keys"
        translation.problems.append(ConfigError("dwcp", None, remedy))
        entries = []
    foreign = _take_foreign_sections(translation)
    entries += (entry for entry in foreign if entry.key in DEMANDS)
    translation.is_released_form = not foreign and all(
        entry.origin.removeprefix("dwcp.") in _RELEASED for entry in entries
    )
    order = {key: at for at, key in enumerate([*_SWITCHES, *_CONVERSIONS])}
    for entry in sorted(entries, key=lambda entry: order.get(entry.key, len(order))):
        try:
            _translate(translation, model, entry)
        except (ValueError, TypeError, OverflowError) as error:
            translation.refuse(entry, str(error))
    return translation


def _take_entries(content: dict[str, Any]) -> Iterator[Entry]:
    """Remove the keys that concern a node from the settings, and yield them."""
    for name, value in (content.pop("dwcp") or {}).items():
        yield from _entries(f"dwcp.{name}", snake_case(name), value)
    for name in SHARED_SECTIONS:
        yield from _entries(name, name, content.pop(name, None))
    for key in ORIGINAL_KEYS:
        parent, _, name = key.rpartition(".")
        section = content.get(parent) if parent else content
        if isinstance(section, dict) and name in section:
            yield Entry(key, key, section.pop(name))
            if parent and not section:
                del content[parent]


def _entries(origin: str, key: str, value: Any) -> Iterator[Entry]:
    if key in _SECTIONS and isinstance(value, dict | None):
        for name, child in (value or {}).items():
            yield from _entries(f"{origin}.{name}", f"{key}.{snake_case(name)}", child)
    else:
        yield Entry(origin, ALIASES.get(key, key), value)


def _take_foreign_sections(translation: Translation) -> list[Entry]:
    """Remove what configures NovaCron's own processes, warn of it, and return it."""
    content = translation.content
    sections = {name: content.pop(name) for name in [*content] if _is_foreign(name)}
    if not sections:
        return []
    translation.warnings.append(f"these configure NovaCron, and no node: {', '.join(sections)}")
    entries: list[Entry] = []
    protective: list[str] = []
    for name, value in sections.items():
        entries += _entries(name, snake_case(name), value)
        protective += [name] if is_protective(name) else protective_keys(name, value)
        for own in _MISPLACED:
            if isinstance(value, dict) and own in value:
                translation.refuse(Entry(f"{name}.{own}", own, value[own]), _BESIDE)
    kept = {entry.origin.rpartition(".")[0] for entry in entries if entry.key in DEMANDS}
    if protective := [name for name in protective if name not in kept]:
        names = ", ".join(protective[:_NAMED_MAX]) + (", ..." if protective[_NAMED_MAX:] else "")
        translation.warnings.append(
            f"these protect NovaCron, and no node, which has `link.tls` and `web`: {names}"
        )
    return entries


def _is_foreign(name: object) -> bool:
    return snake_case(name) in FOREIGN_SECTIONS


def _translate(translation: Translation, model: type[Section], entry: Entry) -> None:
    origin, key, value = entry
    demands = DEMANDS[key](value) if key in DEMANDS else ()
    if key in _SWITCHES:
        _switch(translation, entry)
    elif key in _CONVERSIONS:
        _convert(translation, entry)
    elif key in ORIGINAL_KEYS and (key in DEMANDS or origin.removeprefix("dwcp.") == key):
        translation.warnings.append(f"{origin} has no effect; {ORIGINAL_KEYS[key]}")
    elif key not in DEMANDS or key in ADVICE:
        _pass_over(translation, model, entry)
    elif not demands:
        translation.warnings.append(f"{origin} has no effect; it turns no protection of a node off")
    for demand in demands:
        translation.demands.setdefault(demand, entry)


def _switch(translation: Translation, entry: Entry) -> None:
    origin, key, value = entry
    is_on = read.flag(value)
    if key == "compression.enable_dictionary" and translation.enables_dictionary is not False:
        translation.enables_dictionary = is_on
    if not is_on:
        for setting, off in _SWITCHES[key].items():
            translation.put(origin, setting, off)


def _convert(translation: Translation, entry: Entry) -> None:
    origin, key, value = entry
    warn = translation.warnings.append
    if (key, value) == ("compression.level", "high_performance"):
        warn(f"{origin} has no effect; NovaCron defines no such level: write fast, balanced or max")
        return
    setting, convert = _CONVERSIONS[key]
    converted = convert(value)
    if setting == "hde.compression_level" and _ZSTD_LEVEL_MAX < converted <= read.ZSTD_LEVEL_MAX:
        converted = _ZSTD_LEVEL_MAX
        warn(f"{origin} is lowered: {setting} is at most {converted}")
    translation.put(origin, setting, converted)
    if key in _BASELINE_INTERVALS and converted > 0:
        translation.has_baseline_interval = True
    if translation.origins.get(setting) != origin or not converted:
        return
    if key == "transport.pacing_rate":  # NovaCron's code says bytes, and its examples say bits
        warn(f"{origin} is read as bytes a second: {converted:,g} Mbit/s; or write `{setting}`")
    elif setting == "link.plain":
        warn(f"{origin} is false, so links are neither encrypted nor authenticated")


def _pass_over(translation: Translation, model: type[Section], entry: Entry) -> None:
    """Warn of a key that sets nothing. Raise `ValueError` if it is probably a slip."""
    origin, key, value = entry
    advice = ADVICE.get(key) or ORIGINAL_KEYS.get(key)
    if advice is None:
        _require_no_slip(model, key)
    if is_protective(key):
        protective = [] if advice else [origin]
    else:
        protective = list(islice(protective_keys(origin, value), _NAMED_MAX))
    remedy = (
        "this looks like a security setting, and DWCP cannot tell whether it keeps it: set the "
        "node's own under `kafka`, `link.tls` or `web`, and remove this key"
    )
    translation.problems += (ConfigError(name, "***", remedy) for name in protective)
    if not protective:
        advice = advice or "DWCP does not read this key"
        translation.warnings.append(f"{origin} has no effect; {advice}")


def _require_no_slip(model: type[Section], key: str) -> None:
    if key in _SECTIONS:
        raise ValueError("this is a section, with its settings below it")
    parent, _, name = key.rpartition(".")
    section = section_type(model, parent) if parent else model
    if section is not None and name in section.model_fields:
        raise ValueError(_BESIDE)
    siblings = sorted(
        one.rpartition(".")[2] for one in _WEIGHTY if one.rpartition(".")[0] == parent
    )
    near = [one for one in siblings if sorted(one) == sorted(name)]
    near += difflib.get_close_matches(name[:100], siblings, 1, cutoff=0.85)
    if near:
        raise ValueError(f"DWCP does not read this key: did you mean {near[0]!r}?")


def translated_keys() -> dict[str, str]:
    """Return NovaCron's keys that are translated, each with what to write in its place."""
    return {
        key: advice.removeprefix("write ")
        for key, advice in ORIGINAL_KEYS.items()
        if key in _SWITCHES or key in _CONVERSIONS
    }
