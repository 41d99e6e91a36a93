"""Which topics are mirrored, and what they are called at the target. Pure."""

import math
import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import asdict, dataclass, replace
from fnmatch import fnmatchcase
from typing import Any, Final

from connectors.encryption import KEYS_TOPIC
from connectors.log import KEPT_AS_SHIPPED
from schemas.errors import InvalidChangeError
from schemas.ids import check_region
from streams.topics import FOREIGN_TIMES, SERVICE_LOGS
from transport.amst.traffic import Traffic

PRIORITIES: Final[Mapping[str, Traffic]] = {
    "control": Traffic.CONTROL,
    "state": Traffic.STATE,
    "catch-up": Traffic.CATCH_UP,
    "bulk": Traffic.BULK,
}
RULES: Final = "mirror"  # begins the keys in dwcp.settings that `Rules.load` reads
_OPTIONS: Final = "-options"
SAME_NAMED: Final = "same-name/"  # of keys in dwcp.settings: `Rules.same_named`
CONSENSUS_LOG: Final = "dwcp.log"
# The only topics of DWCP itself that are mirrored, and the only ones that need no direct link.
CONTROL_TOPICS: Final = (CONSENSUS_LOG, f"{CONSENSUS_LOG}.snapshots", KEYS_TOPIC)
CONTROL_COPIES: Final = tuple(f".{topic}" for topic in CONTROL_TOPICS)  # end their mirror topics

_FIELDS: Final[Mapping[str, type | tuple[type, ...]]] = {
    "source": str,
    "topic": str,
    "same_name": bool,
    "priority": str,
    "limit_mib_s": (int, float),
    "follow_settings": bool,
    "follow_acls": bool,
    "schema_ids": bool,
    "paused": bool,
    "keep_retention": bool,
}
# Release 0.1.0 ignores a stored rule that has any other field.
_BASE_FIELDS: Final = (
    "source",
    "topic",
    "same_name",
    "priority",
    "limit_mib_s",
    "follow_settings",
    "follow_acls",
    "schema_ids",
    "paused",
    "resume_at",
    "resumed_ms",
)
_NAME: Final = re.compile(r"[A-Za-z0-9._*?-]{1,249}")
_HIDDEN: Final = ("__", "dwcp.")  # patterns skip topics that begin so
_KAFKAS_OWN: Final = (
    "__consumer_offsets",
    "__transaction_state",
    "__share_group_state",
    "__cluster_metadata",
    "__remote_log_metadata",
)
# Settings of the source that a copy must not have: they change times, refuse records, or speak of
# the source's brokers.
_NOT_COPIED: Final = (
    "message.timestamp.",
    "message.format.",
    "follower.",
    "leader.",
    "remote.",
    "min.insync.",
    "unclean.leader.",
)
# Set where the cluster permits. Without them a partition may stop, but never differs unnoticed.
SAFEGUARDS: Final = {**FOREIGN_TIMES, "unclean.leader.election.enable": "false"}
BATCH_BYTES_MAX: Final = 32 << 20


@dataclass(frozen=True, slots=True)
class Rule:
    """One topic, or a pattern of topics, that this region takes from another one.

    Attributes:
        source: Region that the topic is of.
        topic: Its name, or a pattern with `*` and `?`.
        same_name: The copy has the same name, not `<source>.<name>`; one way only.
        priority: Class of traffic: control, state, catch-up or bulk.
        limit_mib_s: MiB a second that each node copies of a topic, on average; 0: no limit.
        follow_settings: The copy's settings are changed whenever those of the topic are.
        follow_acls: Who may read the topic may read the copy.
        schema_ids: Schema ids in records become those of this region's Schema Registry.
        paused: Nothing is copied until it is resumed.
        resume_at: Where partitions go on that wait for an operator: at the `earliest` record that
            the source has and the copy lacks, behind the `latest`, or at the `next` behind one
            that is too large; `again` or empty: where they ended.
        resumed_ms: When that was said.
        keep_retention: A mirror topic may keep records for a shorter time than its source.
    """

    source: str
    topic: str
    same_name: bool = False
    priority: str = "bulk"
    limit_mib_s: float = 0.0
    follow_settings: bool = False
    follow_acls: bool = False
    schema_ids: bool = False
    paused: bool = False
    resume_at: str = ""
    resumed_ms: int = 0
    keep_retention: bool = False

    @property
    def key(self) -> str:
        """Name the rule: one for each source and topic."""
        return f"{self.source}/{self.topic}"

    def to_json(self) -> dict[str, Any]:
        """Return it as JSON values."""
        return asdict(self)

    def to_fields(self) -> dict[str, Any]:
        """Return what `make_rule` takes, by the names that commands use."""
        return {"from" if name == "source" else name: getattr(self, name) for name in _FIELDS}


def stored_rule(key: str, rule: Rule | None) -> dict[str, Any]:
    """Return the settings that store or remove a rule, in the order in which to write them.

    Fields added after release 0.1.0 have a key of their own, which that release does not read.
    """
    if rule is None:
        return {f"{RULES}/{key}": None, f"{RULES}{_OPTIONS}/{key}": None}
    options = rule.to_json()
    base = {name: options.pop(name) for name in _BASE_FIELDS}
    return ({f"{RULES}{_OPTIONS}/{key}": options} if options else {}) | {f"{RULES}/{key}": base}


def make_rule(region: str, fields: Mapping[str, Any]) -> Rule:
    """Check the fields of a rule.

    Args:
        region: Our own region.
        fields: As `Rule`; `from` is accepted for `source`.

    Raises:
        InvalidChangeError: A field is wrong: names it, its value and the remedy.
    """
    given = {("source" if name == "from" else name): value for name, value in fields.items()}
    for name, value in given.items():
        if name not in _FIELDS:
            raise InvalidChangeError(name, value, f"known are {', '.join(_FIELDS)}")
        if not isinstance(value, _FIELDS[name]):
            raise InvalidChangeError(name, value, "it has the wrong type")
    if not 0 <= given.get("limit_mib_s", 0) < math.inf:
        raise InvalidChangeError("limit_mib_s", given["limit_mib_s"], "give MiB a second, or 0")
    source, topic = given.get("source", ""), given.get("topic", "")
    if check_region("from", source) == region:
        raise InvalidChangeError("from", source, "that is this region itself: name another one")
    if not _NAME.fullmatch(topic):
        raise InvalidChangeError(
            "topic",
            topic,
            "; ".join(
                filter(
                    None,
                    ("give a topic's name; * and ? stand for any characters", regex_hint(topic)),
                )
            ),
        )
    if is_internal(topic):
        raise InvalidChangeError("topic", topic, "this topic is Kafka's or DWCP's own")
    if given.get("same_name") and is_control(topic):
        raise InvalidChangeError(
            "same_name", given["same_name"], f"{topic} is written here, too: leave it out"
        )
    if given.get("priority", "bulk") not in PRIORITIES:
        raise InvalidChangeError(
            "priority", given["priority"], f"choose one of {', '.join(PRIORITIES)}"
        )
    return Rule(**given)


def is_control(topic: str) -> bool:
    """Tell whether one of DWCP's topics may be mirrored, also across regions in between."""
    return topic in CONTROL_TOPICS or (topic.startswith(SERVICE_LOGS) and not is_pattern(topic))


def is_internal(topic: str) -> bool:
    """Tell whether a topic is Kafka's or DWCP's own, and not copied."""
    if topic.startswith("__"):
        return topic in _KAFKAS_OWN or is_pattern(topic)
    return topic.startswith("dwcp.") and not is_control(topic)


def match_rules(rules: Iterable[Rule], topics: Iterable[str]) -> dict[str, Rule]:
    """Return the rule of each topic that has one; patterns cover no internal topic."""
    by_name = {rule.topic: rule for rule in rules}
    patterns = [name for name in by_name if is_pattern(name)]
    matches = {}
    for topic in topics:
        name = topic if topic in by_name else most_specific(patterns, topic)
        if name is not None and (name == topic or not topic.startswith(_HIDDEN)):
            matches[topic] = by_name[name]
    return matches


def regex_hint(pattern: str) -> str:
    """Return advice if a pattern looks like a regular expression; otherwise an empty string."""
    if not re.search(r"\.[*+?]|[][()|^$\\]", pattern):
        return ""
    wildcard = re.sub(r"(?<!\\)\.[*+]", "*", pattern.strip("^$")).replace("\\.", ".")
    example = (
        f": did you mean '{wildcard}'?" if wildcard != pattern and _NAME.fullmatch(wildcard) else ""
    )
    return f"patterns are not regular expressions, only * and ? are wildcards{example}"


def rule_for(rules: Iterable[Rule], topic: str) -> Rule | None:
    """Return the rule that covers a topic."""
    by_name = {rule.topic: rule for rule in rules}
    name = most_specific(by_name, topic)
    return None if name is None else by_name[name]


def is_pattern(name: str) -> bool:
    """Tell whether a name stands for several."""
    return "*" in name or "?" in name


def most_specific(patterns: Iterable[str], name: str) -> str | None:
    """Return the pattern for a name: the name itself, else the one that says most of it."""

    def order(pattern: str) -> tuple[bool, int, str]:
        said = len(pattern) - pattern.count("*") - pattern.count("?")
        return pattern != name, -said, pattern

    return min((one for one in patterns if fnmatchcase(name, one)), key=order, default=None)


def wanted_topics(
    patterns: Iterable[str], existing: Iterable[str], regions: Iterable[str]
) -> list[str]:
    """Return which of the source's topics are meant.

    Patterns leave out Kafka's and our own topics, and copies of other regions' topics: those come
    from where they were written.
    """
    named = {*patterns}
    wildcards = [pattern for pattern in named if is_pattern(pattern)]
    hidden = (*_HIDDEN, *(f"{region}." for region in regions))
    return sorted(
        topic
        for topic in existing
        if topic in named
        or (
            not topic.startswith(hidden)
            and not topic.endswith(CONTROL_COPIES)
            and any(fnmatchcase(topic, pattern) for pattern in wildcards)
        )
    )


def left_out_topics(
    patterns: Collection[str], existing: Iterable[str], own_rules: "Rules", regions: Iterable[str]
) -> list[str]:
    """Return the topics that patterns skip as mirror topics although no rule fills them."""
    matching = {*wanted_topics(patterns, existing, ())} - {*patterns}
    left_out = []
    for region in regions:
        names = {
            topic.removeprefix(f"{region}.") for topic in matching if topic.startswith(f"{region}.")
        }
        left_out += [
            f"{region}.{name}" for name in names - match_rules(own_rules.of(region), names).keys()
        ]
    return sorted(left_out)


def refusal(topic: str, own_rules: "Rules", regions: Iterable[str]) -> str:
    """Return why a mirror topic is not simply shipped; empty for others. See `chains`.

    Args:
        topic: Its name here, at the source.
        own_rules: What the source itself mirrors.
        regions: The source's peers.
    """
    origin, _ = origin_of(topic, own_rules, "", regions)
    return f"it is a copy of a topic of {origin}: mirror it from there" if origin else ""


def target_name(rule: Rule, topic: str) -> str:
    """Return what the copy of a topic is called."""
    return topic if rule.same_name else f"{rule.source}.{topic}"


def origin_of(name: str, rules: "Rules", region: str, peers: Iterable[str]) -> tuple[str, str]:
    """Return the region that a topic of ours is of, and its name there.

    Args:
        name: What it is called here.
        rules: What is copied to here.
        region: Ours.
        peers: All others.
    """
    source = next((peer for peer in peers if name.startswith(f"{peer}.")), None)
    if source is not None:
        return source, name.removeprefix(f"{source}.")
    return rules.source_of(name) or region, name


def target_settings(source: Mapping[str, str], replication_factor: int) -> dict[str, str]:
    """Return the settings of a copy: those of the source, but what would change or refuse records.

    Args:
        source: Settings that differ from the defaults there.
        replication_factor: Of the copy: most of its replicas have to have a record, as they have
            the position that is stored with it.
    """
    kept = {name: value for name, value in source.items() if not name.startswith(_NOT_COPIED)}
    largest = max(int(source.get("max.message.bytes", 0)), BATCH_BYTES_MAX)
    return {
        **KEPT_AS_SHIPPED,  # whatever this region's cluster does by itself
        **kept,
        "max.message.bytes": str(largest),
        "min.insync.replicas": str(replication_factor // 2 + 1),
        **SAFEGUARDS,
    }


class Rules:
    """All rules of a region: those of its configuration, and what commands changed since.

    Args:
        configured: From the configuration file.
        always: Topics that are taken from every region.

    Attributes:
        same_named: `<source>/<topic>` of each topic whose copy here has the same name.
    """

    def __init__(self, configured: Iterable[Rule] = (), always: Iterable[str] = ()) -> None:
        self._always = tuple(always)
        self._configured = {rule.key: rule for rule in configured}
        self._changed: dict[str, Rule | None] = {}
        self._options: dict[str, dict[str, Any]] = {}
        self.same_named: set[str] = set()

    def load(self, name: str, value: Any) -> None:
        """Apply a setting of `stored_rule`, named without `RULES`; unknown fields are skipped."""
        kind, _, key = name.partition("/")
        if kind == _OPTIONS:
            self._options[key] = dict(value or {})
        elif not kind and value:
            # Release 0.1.0 never raised a retention; its rules keep that meaning.
            stored = (self._options.get(key) or {"keep_retention": True}) | value
            known = stored.keys() & Rule.__dataclass_fields__.keys()
            self.change(key, Rule(**{field: stored[field] for field in known}))
        elif not kind:
            self.change(key, None)

    def change(self, key: str, rule: Rule | None) -> None:
        """Take what a command said of a rule; None: removed."""
        self._changed[key] = rule

    def all(self) -> list[Rule]:
        """Return all rules that hold, ordered."""
        merged = self._configured | self._changed
        return [rule for _, rule in sorted(merged.items()) if rule is not None]

    def of(self, source: str) -> list[Rule]:
        """Return the rules for topics of one region."""
        always = [Rule(source, topic, priority="control") for topic in self._always]
        return [*always, *(rule for rule in self.all() if rule.source == source)]

    def source_of(self, copy: str) -> str:
        """Return the region whose topic is copied to one of the same name here; empty: none.

        A pattern does not tell: our own topics may match it, too.
        """
        for rule in self.all() if self.same_named else ():
            is_copied = rule.same_name and f"{rule.source}/{copy}" in self.same_named
            if is_copied and fnmatchcase(copy, rule.topic):
                return rule.source
        return ""

    def covering(self, source: str, topic: str) -> Rule:
        """Return the rule of a topic, made of the pattern that covers it if it has none.

        Raises:
            InvalidChangeError: It is not copied.
        """
        found = rule_for(self.of(source), topic)
        return self.get(source, topic) if found is None else replace(found, topic=topic)

    def find(self, source: str, topic: str) -> Rule | None:
        """Return the rule that a file or a command made for a topic or pattern, if any."""
        key = f"{source}/{topic}"
        return self._changed.get(key, self._configured.get(key))

    def get(self, source: str, topic: str) -> Rule:
        """Return the rule that was made for a topic or pattern.

        Raises:
            InvalidChangeError: There is none.
        """
        rule = next((one for one in self.of(source) if one.topic == topic), None)
        if rule is None:
            known = ", ".join(one.key for one in self.all()) or "none"
            raise InvalidChangeError(
                "topic", topic, f"no such mirror from {source}; known: {known}"
            )
        return rule
