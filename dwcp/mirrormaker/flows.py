"""Translates one flow to its entries in the target's `mirror` section. Pure."""

import re
from typing import Any, Final

from dwcp.mirrormaker.model import Flow, Scope
from schemas.errors import InvalidChangeError
from streams.mirror.patterns import Pattern

REPLICAS_MAX: Final = 15

# The defaults of Kafka 4.
_TOPICS_EXCLUDE: Final = r"mm2.*\.internal, .*\.replica, __.*"
_GROUPS_EXCLUDE: Final = "console-consumer-.*, connect-.*, __.*"
_NEVER_SYNCED: Final = ("follower.", "leader.", "message.timestamp.", "unclean.", "min.insync.")
_DEFAULT_POLICY: Final = "org.apache.kafka.connect.mirror.DefaultReplicationPolicy"
_IDENTITY_POLICIES: Final = (
    "org.apache.kafka.connect.mirror.IdentityReplicationPolicy",
    "io.strimzi.kafka.connect.mirror.IdentityReplicationPolicy",
)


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
            remedy = f"DWCP cannot run {policy[:200]}: use Kafka's default or identity policy"
            settings.refuse("replication.policy.class", remedy)
        self.prefix = "" if policy in _IDENTITY_POLICIES else self._source_alias + self._separator
        self._heartbeat_s = self._interval("emit.heartbeats", 1)
        self._checkpoint_s = self._interval("emit.checkpoints", 60)
        self._syncs_groups = settings.flag("sync.group.offsets.enabled", default=False)

    def topics(self, reverse_prefix: str) -> list[dict[str, Any]]:
        """Return the rules, without `from`; `reverse_prefix` is that of the opposite flow."""
        exclude = self._patterns(self._exclude_key("topics"), _TOPICS_EXCLUDE)
        exclude = [*dict.fromkeys([*exclude, *self._always_excluded(reverse_prefix)])]
        options, rules = self._options(), []
        for pattern in self._patterns("topics", ".*"):
            if re.search(r"\s", pattern):
                self._settings.refuse("topics", f"{pattern!r} matches no topic: it has a space")
            elif not re.fullmatch(r"([A-Za-z0-9_-]|\\\.)+", pattern):
                rules.append({"topic": pattern, "regex": True, "exclude": [*exclude], **options})
            elif Pattern(".*", regex=True, exclude=(*exclude,)).matches(pattern.replace("\\", "")):
                rules.append({"topic": pattern.replace("\\", ""), **options})
            elif pattern != "heartbeats":
                self._settings.warn("topics", f"{pattern} is excluded or internal: not mirrored")
        return rules

    def relay_heartbeats(self, rules: list[dict[str, Any]]) -> list[dict[str, Any]]:
        """Add a rule for the heartbeat topics that earlier hops have left at the source.

        Kafka counts hops by their names, so they get a prefix under the identity policy too.
        """
        if not (self._heartbeat_s and self._source_alias and self._separator):
            return rules
        separator = _escaped(self._separator)
        pattern = f".+{separator}heartbeats"
        relay = {
            "topic": pattern,
            "regex": True,
            "exclude": [f"(.*{separator})?{_escaped(self._target_alias)}{separator}.+"],
            "as": f"{self._source_alias}{self._separator}*",
            "mm2_offsets": self.flow.offsets_topic,
        }
        others = [
            rule | {"exclude": [*rule["exclude"], pattern]} if "exclude" in rule else rule
            for rule in rules
            if rule["topic"] != pattern
        ]
        return [*others, {name: value for name, value in relay.items() if value}]

    @property
    def has_heartbeats(self) -> bool:
        """Whether heartbeats are written to the target."""
        return bool(self._heartbeat_s)

    def groups(self) -> dict[str, dict[str, Any]]:
        """Return the entries of `mirror.groups`, without `home`."""
        if not (self._checkpoint_s or self._syncs_groups):
            return {}
        exclude = self._patterns(self._exclude_key("groups"), _GROUPS_EXCLUDE)
        patterns = self._patterns("groups", ".*")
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
        elif factor // 2 + 1 == factor > 1:
            settings.warn(name, "both replicas must be in sync, so a broker restart pauses copying")
        return factor

    def _options(self) -> dict[str, Any]:
        settings, consumer = self._settings, self.flow.consumer
        follows_acls = settings.flag("sync.topic.acls.enabled", default=True)
        follows_settings = self._follows_settings()
        if (
            consumer.choice("isolation.level", "read_committed", "read_uncommitted")
            != "read_committed"
        ):
            consumer.warn("isolation.level", "DWCP never copies records of aborted transactions")
        for name in settings.matching(r"refresh\.(topics|groups)\.enabled").settings:
            if not settings.flag(name, default=True):
                settings.warn(name, "DWCP always picks up new topics and groups that match")
        is_latest = consumer.choice("auto.offset.reset", "earliest", "latest") == "latest"
        options = {
            "as": self.prefix and f"{self.prefix}*",
            "same_name": not self.prefix,
            "at": is_latest and "latest",
            "follow_settings": follows_settings,
            "keep_retention": not follows_settings,
            "follow_acls": follows_acls,
            "acls_optional": follows_acls,
            "mm2_offsets": self.flow.offsets_topic,
        }
        return {name: value for name, value in options.items() if value}

    def _follows_settings(self) -> bool:
        """Following a setting that the file excludes, such as retention, could delete records."""
        name = self._exclude_key("config.properties")
        excluded = (pattern.replace("\\", "") for pattern in self._settings.items(name))
        is_enabled = self._settings.flag("sync.topic.configs.enabled", default=True)
        if all(pattern.startswith(_NEVER_SYNCED) for pattern in excluded):
            return is_enabled
        text = "new mirror topics get these settings too; later changes of any are not followed"
        self._settings.warn(name, text)
        return False

    def _always_excluded(self, reverse_prefix: str) -> list[str]:
        """Return what MirrorMaker's policies skip: internal topics, and those from the target."""
        separator = _escaped(self._separator or ".")
        patterns = [r"(__|\.).*", f"(mm2.*|.*{separator}checkpoints){separator}internal"]
        if self.prefix and self._separator and self._target_alias:
            patterns.append(f"(.*{separator})?{_escaped(self._target_alias)}{separator}.+")
        if reverse_prefix and not Pattern(patterns[-1], regex=True).matches(f"{reverse_prefix}x"):
            patterns.append(f"{_escaped(reverse_prefix)}.+")
        # With heartbeats on, DWCP writes their mirror topic itself.
        return [*patterns, "heartbeats"] if self._heartbeat_s else patterns

    def _exclude_key(self, stem: str) -> str:
        return f"{stem}.exclude" if f"{stem}.exclude" in self._settings else f"{stem}.blacklist"

    def _patterns(self, name: str, default: str) -> list[str]:
        patterns = self._settings.items(name, default)
        return [pattern for pattern in patterns if _is_valid(self._settings, name, pattern)]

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
        self._settings.refuse(name, f"{value[:40]!r} cannot be part of a topic name")
        return default


def _is_valid(settings: Scope, name: str, pattern: str) -> bool:
    if re.search(r"\s#|\$\{", pattern):
        settings.refuse(name, f"{pattern[:200]!r} has a comment or an unresolved variable")
        return False
    if pattern[0] in "\"'":
        settings.refuse(name, f"{pattern[:200]} would match the quotes too: remove them")
        return False
    try:
        Pattern(pattern, regex=True).check("pattern")
    except InvalidChangeError as error:
        settings.refuse(name, str(error))
        return False
    return True


def _escaped(name: str) -> str:
    return name.replace(".", r"\.")
