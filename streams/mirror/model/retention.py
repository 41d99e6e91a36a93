"""Compares what topics keep, given their settings. Pure."""

import math
from collections.abc import Mapping
from typing import Final

from connectors.kafka.admin.topic_risks import limit_of
from connectors.log import KEPT_AS_SHIPPED
from streams.topics import FOREIGN_TIMES

POLICY: Final = "cleanup.policy"
TIMESTAMP_TYPE: Final = "message.timestamp.type"
COMPACTION_DEFAULTS: Final = {"delete.retention.ms": "86400000", "min.compaction.lag.ms": "0"}
RETENTION_DEFAULTS: Final = {**KEPT_AS_SHIPPED, **COMPACTION_DEFAULTS}
"""Kafka's defaults of the settings that decide which records a topic keeps."""

_DEFAULTS: Final = {**RETENTION_DEFAULTS, TIMESTAMP_TYPE: "CreateTime"}
_LIMITS: Final = {"delete": ("retention.ms", "retention.bytes"), "compact": (*COMPACTION_DEFAULTS,)}
# By words in a name, because vendors add their own, such as `retention.local.target.ms`.
_CLEANUP_WORDS: Final = frozenset({"cleanup", "retention", "compaction", "cleanable", "segment"})

Settings = Mapping[str, str]


def altering_settings(source: Settings, target: Settings) -> dict[str, str]:
    """Return corrections for target settings that change records, or drop some by key."""
    corrections = {}
    if "compact" in policies(target) - policies(source):
        corrections[POLICY] = _value(source, POLICY)
    if _value(target, TIMESTAMP_TYPE) != "CreateTime":
        corrections[TIMESTAMP_TYPE] = "CreateTime"
    return corrections


def expiring_settings(source: Settings, target: Settings) -> dict[str, str]:
    """Return corrections for target settings that remove records sooner than the source does."""
    corrections = {}
    in_force = policies(target)
    has_limit = any(limit(target, name) < math.inf for name in _LIMITS["delete"])
    if "delete" in in_force - policies(source) and has_limit:
        corrections[POLICY] = _value(source, POLICY)
        in_force = policies(source)
    for policy in sorted(in_force & policies(source)):
        for name in _LIMITS.get(policy, ()):
            if limit(target, name) < limit(source, name):
                corrections[name] = _value(source, name)
    return corrections


def keeps_less(settings: Settings, name: str, value: str) -> bool:
    """Tell whether a new value lets Kafka remove records that `settings` keep.

    Either policy removes records that the other one keeps, so adding one counts.
    """
    if name == POLICY:
        return bool(policies({name: value}) - policies(settings))
    return name in RETENTION_DEFAULTS and limit({name: value}, name) < limit(settings, name)


def keeps_everything(settings: Settings) -> bool:
    """Tell whether Kafka removes no record at all."""
    is_unlimited = all(limit(settings, name) == math.inf for name in limits_in_force(settings))
    return is_unlimited and "compact" not in policies(settings)


def affects_cleanup(name: str) -> bool:
    """Tell whether a setting decides which records Kafka removes, or how soon."""
    return not _CLEANUP_WORDS.isdisjoint(name.split("."))


def may_keep_less(settings: Settings, name: str, value: str | None) -> bool:
    """As `keeps_less` for any setting, with None for an unknown value. A doubt counts as yes."""
    if not affects_cleanup(name) or value == settings.get(name):
        return False
    if value is None:
        return True
    if name in RETENTION_DEFAULTS:
        return keeps_less(settings, name, value)
    try:
        old, new = (math.inf if text == "-1" else float(text) for text in (settings[name], value))
    except (KeyError, ValueError):
        return True
    return not 0 <= old <= new


def replay_overrides(settings: Settings) -> dict[str, str]:
    """Return the changes without which a topic refuses or replaces old timestamps."""
    needed = {k: FOREIGN_TIMES[k] for k in (TIMESTAMP_TYPE, "message.timestamp.before.max.ms")}
    return {name: value for name, value in needed.items() if settings.get(name, value) != value}


def describe_differences(corrections: Settings, target: Settings) -> str:
    """Return, for example, `cleanup.policy=compact instead of delete`."""
    return ", ".join(
        f"{name}={_value(target, name)} instead of {value}" for name, value in corrections.items()
    )


def policies(settings: Settings) -> set[str]:
    """Return the cleanup policies. Kafka 4.2 allows none, which keeps everything."""
    return {policy.strip() for policy in _value(settings, POLICY).split(",")} - {""}


def limits_in_force(settings: Settings) -> set[str]:
    """Return the names of the limits that the cleanup policies use."""
    return {name for policy in policies(settings) for name in _LIMITS.get(policy, ())}


def limit(settings: Settings, name: str) -> float:
    """Return a limit of retention or compaction; infinite if there is none."""
    return limit_of(_value(settings, name))


def may_have_lost_tombstones(settings: Settings, age_ms: int) -> bool:
    """Tell whether Kafka may have removed a tombstone that was written so long ago."""
    return "compact" in policies(settings) and age_ms > limit(settings, "delete.retention.ms")


def _value(settings: Settings, name: str) -> str:
    return settings.get(name, _DEFAULTS[name])
