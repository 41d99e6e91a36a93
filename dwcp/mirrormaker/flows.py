"""Translates one flow to its entries in the target's `mirror` section. Pure."""

import re
from typing import Any, Final

from dwcp.mirrormaker.model import Flow, cut, shown
from dwcp.mirrormaker.name_lists import exclude_key, exclusions, name_patterns
from streams.mirror.rules.naming import is_control
from streams.mirror.rules.patterns import Pattern, PatternIndex, spelled_name
from streams.mirror.rules.rule import OnOverrun

REPLICAS_MAX: Final = 15

# The defaults of Kafka 4.
_TOPICS_EXCLUDE: Final = r"mm2.*\.internal, .*\.replica, __.*"
_GROUPS_EXCLUDE: Final = "console-consumer-.*, connect-.*, __.*"
# MirrorMaker's default exclusions that matter. DWCP never copies them, whatever a file excludes.
_NEVER_COPIED: Final = (
    "min.insync.replicas",
    "unclean.leader.election.enable",
    "message.timestamp.type",
)
_DEFAULT_POLICY: Final = "org.apache.kafka.connect.mirror.DefaultReplicationPolicy"
_IDENTITY_POLICIES: Final = (
    "org.apache.kafka.connect.mirror.IdentityReplicationPolicy",
    "io.strimzi.kafka.connect.mirror.IdentityReplicationPolicy",
    # Others have given this simple name to policies that rename topics, so the package counts.
    "com.amazonaws.kafka.samples.CustomMM2ReplicationPolicy",
)
_AIMED_AT_RESERVED: Final = re.compile(r"(^|[|(^:])(__|dwcp(\\?\.|[|)]\S*\.))")
_WITHOUT_TRANSACTIONS: Final = "dwcp.topics.without.transactions"  # MirrorMaker ignores it


class FlowTranslator:
    """Reads a flow's settings; `prefix` is that of its mirror topics, empty for the same names."""

    def __init__(self, flow: Flow) -> None:
        self.flow = flow
        self._settings = settings = flow.connector
        self._source_alias = self._name_part("source.cluster.alias", flow.source.alias)
        self._target_alias = self._name_part("target.cluster.alias", flow.target.alias)
        self._separator = self._name_part("replication.policy.separator", ".")
        policy = settings.text("replication.policy.class", _DEFAULT_POLICY)
        if policy not in (_DEFAULT_POLICY, *_IDENTITY_POLICIES):
            remedy = f"DWCP cannot run {cut(policy)}: use Kafka's default or identity policy"
            settings.refuse("replication.policy.class", remedy)
        self.prefix = "" if policy in _IDENTITY_POLICIES else self._source_alias + self._separator
        self._heartbeat_s = self._interval("emit.heartbeats", 1)
        self._checkpoint_s = self._interval("emit.checkpoints", 60)
        self._syncs_groups = self._is_on("sync.group.offsets", default=False)

    def topics(self, reverse_prefix: str) -> list[dict[str, Any]]:
        """Return the rules, without `from`; `reverse_prefix` is that of the opposite flow."""
        exclude = exclusions(self._settings, "topics", _TOPICS_EXCLUDE, kind="topic")
        exclude = [*dict.fromkeys([*exclude, *self._always_excluded(reverse_prefix)])]
        options, rules = self._options(), []
        patterns = name_patterns(self._settings, "topics", ".*", kind="topic")
        if not patterns:
            self._settings.warn("topics", "it is empty, so nothing is mirrored")
        for pattern in patterns:
            name = pattern.replace("\\", "")
            is_name = re.fullmatch(r"([A-Za-z0-9_-]|\\\.)+", pattern)
            is_skipped = self._warn_if_skipped(pattern, exclude)
            if not is_name:
                rules.append({"topic": pattern, "regex": True, "exclude": [*exclude], **options})
            elif not is_skipped:
                rules.append({"topic": name, **options})
        if self.prefix and self._separator and "topics" in self._settings:
            setting = self._settings.settings["topics"]
            setting.note = setting.note or (
                "as in MirrorMaker, a name that has the target's alias as a part before a "
                "separator counts as its mirror topic, and is skipped"
            )
        return self._without_transactions(rules, options)

    def _without_transactions(
        self, rules: list[dict[str, Any]], options: dict[str, Any]
    ) -> list[dict[str, Any]]:
        """Change the rules of the topics that DWCP's own key lists; it selects no further ones."""
        key, mode = _WITHOUT_TRANSACTIONS, {"transactions": False}
        items = name_patterns(self._settings, key, kind="topic")
        if ".*" in items:
            return [rule | mode for rule in rules]
        topics = {rule["topic"] for rule in rules}
        for item in (item for item in items if item not in topics):
            name = item.replace("\\.", ".")
            is_name = re.fullmatch(r"[A-Za-z0-9._-]+", name)
            if is_name and any(_pattern_of(rule).matches(name) for rule in rules):
                others = [rule for rule in rules if rule["topic"] != name]
                rules = [*others, {"topic": name, **options, **mode}]
            elif is_name:
                self._settings.warn(key, f"{name} is not among the mirrored topics")
            else:
                self._settings.refuse(key, f"give names, .* or items of topics: add {item} there")
        return _within(rules, [item for item in items if item in topics], mode)

    def _warn_if_skipped(self, pattern: str, exclude: list[str]) -> bool:
        """Tell whether the topics that an item names, or some of them, are never mirrored."""
        name = pattern.replace("\\.", ".")
        if re.fullmatch(r"[\w.-]+", name):
            is_excluded = not Pattern(".*", regex=True, exclude=(*exclude,)).matches(name)
        else:
            is_excluded = pattern in exclude or ".*" in exclude
        is_reserved = _AIMED_AT_RESERVED.search(pattern) and "(?!" not in pattern
        if is_reserved and not (is_control(name) and "\\." in pattern):
            text = f"{pattern}: topics that begin with dwcp. or __ are reserved, and not mirrored"
        elif is_excluded:
            text = f"{pattern} is excluded or internal: not mirrored"
        else:
            return False
        if pattern != "heartbeats":  # DWCP writes that mirror topic itself
            key = "topics" if "topics" in self._settings else exclude_key(self._settings, "topics")
            self._settings.warn(key, text)
        return True

    def relay_heartbeats(self, rules: list[dict[str, Any]]) -> list[dict[str, Any]]:
        """Add a rule for the heartbeat topics that earlier hops have left at the source.

        Kafka counts hops by their names, so they get a prefix under the identity policy too.
        """
        if not (self._heartbeat_s and self._source_alias and self._separator):
            return rules
        separator = _escaped(self._separator)
        pattern = f".+{separator}heartbeats"
        relay: dict[str, Any] = {
            "topic": pattern,
            "regex": True,
            "exclude": [f"(.*{separator})?{_escaped(self._target_alias)}{separator}.+"],
            "as": f"{self._source_alias}{self._separator}*",
            "defaults_from": self._defaults_from(),
            "on_overrun": self._on_overrun(),
            "mm2_offsets": self.flow.offsets_topic,
        }
        others = [
            rule | {"exclude": [*rule["exclude"], pattern]} if "exclude" in rule else rule
            for rule in rules
            if rule["topic"] != pattern
        ]
        relay = {name: value for name, value in relay.items() if value}
        if ".*" in self._settings.items(_WITHOUT_TRANSACTIONS, ""):
            relay["transactions"] = False
        return [*others, relay]

    @property
    def has_heartbeats(self) -> bool:
        """Whether heartbeats are written to the target."""
        return bool(self._heartbeat_s)

    def groups(self) -> dict[str, dict[str, Any]]:
        """Return the entries of `mirror.groups`, without `home`."""
        settings = self._settings
        if not (self._checkpoint_s or self._syncs_groups):
            if settings.peek("groups"):
                settings.warn("groups", "no group is carried: checkpoints and offset sync are off")
            return {}
        exclude = exclusions(settings, "groups", _GROUPS_EXCLUDE, kind="group")
        patterns = name_patterns(settings, "groups", ".*", kind="group")
        if not patterns:
            settings.warn("groups", "it is empty, so no group is carried")
        allowed = Pattern(".*", regex=True, exclude=(*exclude,))
        for pattern in patterns if "groups" in settings else ():
            if pattern in exclude or (
                re.fullmatch(r"[\w.-]+", pattern) and not allowed.matches(pattern)
            ):
                settings.warn("groups", f"{pattern} is excluded: not carried")
        return {pattern: {"regex": True, "exclude": [*exclude]} for pattern in patterns}

    def compatibility(self) -> dict[str, Any]:
        """Return the entry of `mirror.mirrormaker`."""
        name = "replication.policy.internal.topic.separator.enabled"
        if not self._settings.flag(name, default=True) and self._separator != ".":
            self._settings.warn(name, "DWCP's checkpoint topic always has the separator")
        intervals = {
            "heartbeat_interval_s": self._heartbeat_s,
            "checkpoint_interval_s": self._checkpoint_s,
        }
        return {
            "source_alias": self._source_alias,
            "target_alias": self._target_alias,
            "separator": self._separator,
            "heartbeats": bool(self._heartbeat_s),
            "checkpoints": bool(self._checkpoint_s),
            **{name: seconds for name, seconds in intervals.items() if seconds},
            "sync_group_offsets": self._syncs_groups,
        }

    def replication_factor(self) -> int | None:
        """Return that of the mirror topics; None leaves it to DWCP."""
        name, settings = "replication.factor", self._settings
        factor = settings.number(name, -1)
        if factor == -1:
            if name in settings:
                settings.warn(name, "new topics get 3 replicas, or one per broker if fewer")
            return None
        if not 1 <= factor <= REPLICAS_MAX:
            settings.refuse(name, f"{factor} is not 1 to {REPLICAS_MAX}, or -1")
        return factor

    def _options(self) -> dict[str, Any]:
        settings, consumer = self._settings, self.flow.consumer
        follows_acls = self._is_on("sync.topic.acls", default=True)
        follows_settings = self._is_on("sync.topic.configs", default=True)
        if (
            consumer.choice("isolation.level", "read_committed", "read_uncommitted")
            != "read_committed"
        ):
            consumer.warn("isolation.level", "DWCP never copies records of aborted transactions")
        for feature in ("refresh.topics", "refresh.groups"):
            if not self._is_on(feature, default=True):
                is_off = settings.peek(f"{feature}.enabled").lower() == "false"
                name = f"{feature}.{'enabled' if is_off else 'interval.seconds'}"
                settings.warn(name, "DWCP always picks up new topics and groups that match")
        is_latest = consumer.choice("auto.offset.reset", "earliest", "latest") == "latest"
        options = {
            "as": self.prefix and f"{self.prefix}*",
            "same_name": not self.prefix,
            "at": is_latest and "latest",
            "follow_settings": follows_settings,
            "keep_retention": not follows_settings,
            "defaults_from": self._defaults_from(),
            "exclude_settings": self._excluded_settings(),
            "follow_acls": follows_acls,
            "literal_acls": follows_acls,
            "acls_optional": follows_acls,
            "on_overrun": self._on_overrun(),
            "mm2_offsets": self.flow.offsets_topic,
        }
        return {name: value for name, value in options.items() if value}

    def _defaults_from(self) -> str:
        name = "use.defaults.from"
        value = self._settings.text(name, "target")
        if value not in ("source", "target"):
            self._settings.refuse(name, f"{shown(value)} is not one of target, source")
        return value

    def _on_overrun(self) -> str:
        """Return empty for the default. The key is DWCP's own, and MirrorMaker ignores it."""
        value = self._settings.choice("dwcp.on.overrun", *(choice.value for choice in OnOverrun))
        return "" if value == OnOverrun.STOP else value

    def _excluded_settings(self) -> list[str]:
        name = exclude_key(self._settings, "config.properties")
        patterns = exclusions(self._settings, "config.properties", kind="setting")
        copied = Pattern(".*", regex=True, exclude=(*patterns,))
        if name in self._settings and (kept_back := [*filter(copied.matches, _NEVER_COPIED)]):
            text = "this list replaces MirrorMaker's default one, but DWCP never copies"
            self._settings.warn(name, f"{text} {', '.join(kept_back)}")
        return patterns

    def _is_on(self, feature: str, *, default: bool) -> bool:
        """A negative interval turns a feature off, too."""
        interval = f"{feature}.interval.seconds"
        is_enabled = self._settings.flag(f"{feature}.enabled", default=default)
        if self._settings.peek(interval).startswith("-"):
            return is_enabled and self._settings.number(interval, 0) >= 0
        return is_enabled

    def _always_excluded(self, reverse_prefix: str) -> list[str]:
        """Return what MirrorMaker's policies skip: internal topics, and those from the target."""
        separator = _escaped(self._separator or ".")
        patterns = [r"(__|\.).*", f"(mm2.*|.*{separator}checkpoints){separator}internal"]
        if self.prefix and self._separator and self._target_alias:
            patterns.append(f"(.*{separator})?{_escaped(self._target_alias)}{separator}.+")
        elif self._target_alias:  # the identity policy still reads the hops in heartbeats' names
            hops = f"(.*{separator})?"
            patterns.append(f"{hops}{_escaped(self._target_alias)}{separator}{hops}heartbeats")
        if reverse_prefix and not Pattern(patterns[-1], regex=True).matches(f"{reverse_prefix}x"):
            patterns.append(f"{_escaped(reverse_prefix)}.+")
        # With heartbeats on, DWCP writes their mirror topic itself.
        return [*patterns, "heartbeats"] if self._heartbeat_s else patterns

    def _interval(self, feature: str, default_s: int) -> int:
        """Return 0 if the feature is off, which a negative interval also means."""
        if not self._settings.flag(f"{feature}.enabled", default=True):
            return 0
        seconds = self._settings.number(f"{feature}.interval.seconds", default_s)
        return 0 if seconds < 0 else max(1, seconds)

    def _name_part(self, name: str, default: str) -> str:
        value = self._settings.text(name, default)
        if name not in self._settings or re.fullmatch(r"[A-Za-z0-9._-]{0,100}", value):
            return value
        self._settings.refuse(name, f"{shown(value)} cannot be part of a topic name")
        return default


def _pattern_of(rule: dict[str, Any]) -> Pattern:
    return Pattern(rule["topic"], rule.get("regex", False), (*rule.get("exclude", ()),))


def _within(
    rules: list[dict[str, Any]], items: list[str], mode: dict[str, Any]
) -> list[dict[str, Any]]:
    """Give a mode to the rules that `items` cover; other patterns leave those topics to them."""
    patterns = {item: Pattern(item, regex=True) for item in items}
    index = PatternIndex(patterns.values())
    wildcards = [item for item, pattern in patterns.items() if not spelled_name(pattern)]

    def changed(rule: dict[str, Any]) -> dict[str, Any]:
        if "regex" not in rule:
            return rule | mode if index.matching(rule["topic"]) else rule
        if rule["topic"] in patterns:
            return rule | mode
        overlapping = items
        if spelled := spelled_name(Pattern(rule["topic"], regex=True)):
            matching = (pattern.text for pattern in index.matching(spelled[0]))
            overlapping = [*dict.fromkeys([*wildcards, *matching])]
        return rule | {"exclude": [*rule["exclude"], *overlapping]}

    return [*map(changed, rules)]


def _escaped(name: str) -> str:
    return name.replace(".", r"\.")
