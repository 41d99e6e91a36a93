"""Which topics are mirrored, and what they are called at the target. Pure."""

import math
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, field, replace
from enum import StrEnum
from typing import Any, Final

from connectors.encryption import KEYS_TOPIC
from schemas.errors import InvalidChangeError
from schemas.ids import check_region
from streams.mirror.model.seams import Reversal
from streams.mirror.rules.fields import (
    AT_EARLIEST,
    RESERVED,
    check_rename,
    check_settings_options,
    check_topic_name,
    check_topics,
    checked_start,
)
from streams.mirror.rules.patterns import Pattern, PatternIndex
from streams.mirror.rules.patterns import is_pattern as is_pattern  # noqa: PLC0414 - public here
from streams.mirror.rules.patterns import most_specific as most_specific  # noqa: PLC0414
from streams.mirror.rules.patterns import regex_hint as regex_hint  # noqa: PLC0414
from streams.topics import FOREIGN_TIMES, MERGED, SERVICE_LOGS
from transport.amst.traffic import Traffic

PRIORITIES: Final[Mapping[str, Traffic]] = {
    "control": Traffic.CONTROL,
    "state": Traffic.STATE,
    "catch-up": Traffic.CATCH_UP,
    "bulk": Traffic.BULK,
}
RULES: Final = "mirror"  # begins the keys in dwcp.settings that `Rules.load` reads
_OPTIONS: Final = "-options"
_EXTENDED: Final = "-extended"
RENAMED: Final = f"{RULES}-renamed/"  # `Rules.renamed`
REVERSED: Final = f"{RULES}-reversed/"  # `Rules.reversals`
SAME_NAMED: Final = "same-name/"  # of keys in dwcp.settings: `Rules.same_named`
CONSENSUS_LOG: Final = "dwcp.log"
# The only topics of DWCP itself that are mirrored, and the only ones that need no direct link.
CONTROL_TOPICS: Final = (CONSENSUS_LOG, f"{CONSENSUS_LOG}.snapshots", KEYS_TOPIC, MERGED)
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
    "acls_optional": bool,
    "regex": bool,
    "exclude": (list, tuple),
    "at": (str, int),
    "rename": str,
    "mm2_offsets": str,
    "defaults_from": str,
    "exclude_settings": (list, tuple),
    "literal_acls": bool,
    "on_overrun": str,
}
_PUBLIC_NAMES: Final = {"source": "from", "rename": "as"}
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
_KAFKAS_OWN: Final = (
    "__consumer_offsets",
    "__transaction_state",
    "__share_group_state",
    "__cluster_metadata",
    "__remote_log_metadata",
)
# Set where the cluster permits. Without them a partition may stop, but never differs unnoticed.
SAFEGUARDS: Final = {**FOREIGN_TIMES, "unclean.leader.election.enable": "false"}
BATCH_BYTES_MAX: Final = 32 << 20


class OnOverrun(StrEnum):
    """What a partition does when the source has deleted records that were not copied."""

    STOP = "stop"
    CONTINUE = "continue"  # at the oldest record left, with a stored warning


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
        acls_optional: If `follow_acls` fails, that is a warning, and copying goes on.
        regex: `topic` and `exclude` are regular expressions.
        exclude: Topics that this rule leaves out.
        at: Where an empty mirror partition begins: `earliest`, `latest` or an ISO 8601 time.
        added_ms: The moment that `latest` refers to; 0 for a rule from a file.
        rename: The mirror topic's name, or a prefix followed by `*`; empty: see `same_name`.
        mm2_offsets: MirrorMaker's offset topic here, if it does not have a default name.
        promoted: The mirror topic is now this region's own topic. The rule is also paused.
        defaults_from: `source` or `target`: settings are copied as by MirrorMaker with this
            `use.defaults.from`. Empty: a new mirror topic gets the source's retention.
        exclude_settings: Regular expressions for settings that are left to the target.
        literal_acls: `follow_acls` works as in MirrorMaker: it adds literal ACLs, and revokes none.
        on_overrun: An `OnOverrun`. Release 0.2.0 does not read it, and stops.
        from_file: It is the file's, or a command has only paused or resumed that. Its options then
            stay those of the file, and it ends when the file no longer selects the topic.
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
    acls_optional: bool = False
    regex: bool = False
    exclude: tuple[str, ...] = ()
    at: str = AT_EARLIEST
    added_ms: int = 0
    rename: str = ""
    mm2_offsets: str = ""
    promoted: bool = False
    defaults_from: str = ""
    exclude_settings: tuple[str, ...] = ()
    literal_acls: bool = False
    on_overrun: str = OnOverrun.STOP.value
    from_file: bool = field(default=False, compare=False)

    @property
    def pattern(self) -> Pattern:
        """The topics that it selects."""
        return Pattern(self.topic, self.regex, self.exclude)

    @property
    def is_extended(self) -> bool:
        """Whether release 0.1.0 would copy other records, or to another topic, if it saw it."""
        return bool(self.regex or self.exclude or self.rename) or self.at != AT_EARLIEST

    @property
    def key(self) -> str:
        """Name the rule: one for each source and topic."""
        return f"{self.source}/{self.topic}"

    def to_json(self) -> dict[str, Any]:
        """Return it as JSON values."""
        return asdict(self)

    def to_fields(self) -> dict[str, Any]:
        """Return what `make_rule` takes, by the names that commands use."""
        return {_PUBLIC_NAMES.get(name, name): getattr(self, name) for name in _FIELDS}

    def options(self) -> dict[str, Any]:
        """Return how it mirrors a topic, without which ones it selects or whether it is paused."""
        others = ("from", "topic", "regex", "exclude", "paused")
        return {name: value for name, value in self.to_fields().items() if name not in others}


def stored_rule(key: str, rule: Rule | None) -> dict[str, Any]:
    """Return the settings that store or remove a rule, in the order in which to write them.

    Fields added after release 0.1.0 have keys of their own, which that release does not read. To
    it an extended rule looks removed. The last key, the one it knows, applies the others.
    """
    if rule is None or rule.is_extended:
        return {
            f"{RULES}{_OPTIONS}/{key}": None,
            f"{RULES}{_EXTENDED}/{key}": rule and rule.to_json(),
            f"{RULES}/{key}": None,
        }
    options = rule.to_json()
    base = {name: options.pop(name) for name in _BASE_FIELDS}
    return {
        f"{RULES}{_EXTENDED}/{key}": None,
        f"{RULES}{_OPTIONS}/{key}": options,
        f"{RULES}/{key}": base,
    }


def make_rule(region: str, fields: Mapping[str, Any]) -> Rule:
    """Check the fields of a rule.

    Args:
        region: Our own region.
        fields: As `Rule`; `from` is accepted for `source`, and `as` for `rename`.

    Raises:
        InvalidChangeError: A field is wrong: names it, its value and the remedy.
    """
    given = _typed_fields(fields)
    if not 0 <= given.get("limit_mib_s", 0) < math.inf:
        raise InvalidChangeError("limit_mib_s", given["limit_mib_s"], "give MiB a second, or 0")
    source, topic = given.get("source", ""), given.get("topic", "")
    if check_region("from", source) == region:
        raise InvalidChangeError("from", source, "that is this region itself: name another one")
    pattern = Pattern(topic, given.get("regex", False), (*given.get("exclude", ()),))
    check_topics(pattern)
    given |= {"exclude": pattern.exclude, "at": checked_start(given.get("at", AT_EARLIEST))}
    given |= _naming(given, pattern)
    given["exclude_settings"] = (*given.get("exclude_settings", ()),)
    check_settings_options(given.get("defaults_from", ""), given["exclude_settings"])
    if given.get("mm2_offsets"):
        check_topic_name("mm2_offsets", given["mm2_offsets"])
    if not pattern.regex and is_internal(topic):
        raise InvalidChangeError("topic", topic, "this topic is Kafka's or DWCP's own")
    if given.get("same_name") and is_control(topic):
        raise InvalidChangeError(
            "same_name", given["same_name"], f"{topic} is written here, too: leave it out"
        )
    if given.get("priority", "bulk") not in PRIORITIES:
        raise InvalidChangeError(
            "priority", given["priority"], f"choose one of {', '.join(PRIORITIES)}"
        )
    rule = Rule(**given)
    _check_on_overrun(rule)
    if rule.is_extended and is_control(topic):
        remedy = "DWCP needs all of it under its usual name: leave out regex, at and as"
        raise InvalidChangeError("topic", topic, remedy)
    return rule


def _check_on_overrun(rule: Rule) -> None:
    if rule.on_overrun not in [*OnOverrun]:
        raise InvalidChangeError("on_overrun", rule.on_overrun, "choose stop or continue")
    if rule.on_overrun == OnOverrun.CONTINUE and is_control(rule.topic):
        remedy = f"DWCP needs all of {rule.topic}: leave it out"
        raise InvalidChangeError("on_overrun", rule.on_overrun, remedy)


def _typed_fields(fields: Mapping[str, Any]) -> dict[str, Any]:
    attributes = {_PUBLIC_NAMES.get(name, name): name for name in _FIELDS}
    given = {}
    for name, value in fields.items():
        attribute = attributes.get(name, name)
        if attribute not in _FIELDS:
            raise InvalidChangeError(name, value, f"known are {', '.join(attributes)}")
        if not isinstance(value, _FIELDS[attribute]):
            advice = ": give a list" if name.startswith("exclude") else ""
            raise InvalidChangeError(name, value, f"it has the wrong type{advice}")
        given[attribute] = value
    return given


def _naming(given: Mapping[str, Any], pattern: Pattern) -> dict[str, Any]:
    """Check `rename`, and drop it where it spells out the source's name or the usual one."""
    rename = given.get("rename")
    same_names = ("*", pattern.text) if pattern.is_name else ("*",)
    if rename in same_names:
        return {"rename": "", "same_name": True}
    if rename and given.get("same_name"):
        raise InvalidChangeError("as", rename, "it contradicts same_name: give one of the two")
    if not rename or rename in (f"{given['source']}.{name}" for name in same_names):
        return {"rename": ""}
    check_rename(rename, pattern)
    return {}


def is_control(topic: str) -> bool:
    """Tell whether one of DWCP's topics may be mirrored, also across regions in between."""
    return topic in CONTROL_TOPICS or (topic.startswith(SERVICE_LOGS) and not is_pattern(topic))


def is_internal(topic: str) -> bool:
    """Tell whether a topic is Kafka's or DWCP's own, and not copied."""
    if topic.startswith("__"):
        return topic in _KAFKAS_OWN or is_pattern(topic)
    return topic.startswith("dwcp.") and not is_control(topic)


class RuleIndex:
    """The rules for one source region; patterns cover no internal topic."""

    def __init__(self, rules: Iterable[Rule]) -> None:
        self._rules = {rule.topic: rule for rule in rules}
        self._patterns = PatternIndex(rule.pattern for rule in self._rules.values())

    def rule_for(self, topic: str) -> Rule | None:
        """Return the most specific rule that covers a topic."""
        if (rule := self._rules.get(topic)) is not None and rule.pattern.is_name:
            return rule
        patterns = [] if topic.startswith(RESERVED) else self._patterns.matching(topic)
        if len(patterns) > 1:
            patterns.sort(key=lambda pattern: pattern.rank(topic))
        return self._rules[patterns[0].text] if patterns else None


def match_rules(rules: Iterable[Rule], topics: Iterable[str]) -> dict[str, Rule]:
    """Return the rule of each topic that has one; patterns cover no internal topic."""
    index = RuleIndex(rules)
    return {topic: rule for topic in topics if (rule := index.rule_for(topic))}


def rule_for(rules: Iterable[Rule], topic: str) -> Rule | None:
    """Return the most specific rule that covers a topic."""
    matching = {rule.topic: rule for rule in rules if rule.pattern.matches(topic)}
    return min(matching.values(), key=lambda rule: rule.pattern.rank(topic), default=None)


def selection(rules: Iterable[Rule], text: str) -> Pattern:
    """Return what a command's argument selects: the topics of that rule, or else of that glob."""
    return next((rule.pattern for rule in rules if rule.topic == text), Pattern(text))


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
    """Return what the copy of a topic, or of a Schema Registry subject, is called."""
    if rule.rename.endswith("*"):
        return rule.rename[:-1] + topic
    if rule.rename and topic in (rule.topic, f"{rule.topic}-key", f"{rule.topic}-value"):
        return rule.rename + topic.removeprefix(rule.topic)
    return topic if rule.same_name else f"{rule.source}.{topic}"


def origin_of(name: str, rules: "Rules", region: str, peers: Iterable[str]) -> tuple[str, str]:
    """Return the region that a topic of ours is of, and its name there.

    Args:
        name: What it is called here.
        rules: What is copied to here.
        region: Ours.
        peers: All others.
    """
    if origin := rules.renamed_from(name):
        return origin
    source = next((peer for peer in peers if name.startswith(f"{peer}.")), None)
    if source is not None:
        return source, name.removeprefix(f"{source}.")
    return rules.source_of(name) or region, name


class Rules:
    """All rules of a region: those of its configuration, and what commands changed since.

    Args:
        configured: From the configuration file.
        always: Topics that are taken from every region.

    Attributes:
        same_named: `<source>/<topic>` of each topic whose copy here has the same name.
        renamed: Source region and topic of each mirror topic that a rule has named.
        reversals: Where reversed topics begin, by the key of their rule.
    """

    def __init__(self, configured: Iterable[Rule] = (), always: Iterable[str] = ()) -> None:
        self._always = tuple(always)
        self._configured = {rule.key: replace(rule, from_file=True) for rule in configured}
        self._changed: dict[str, Rule | None] = {}
        self._ever_stored: dict[Pattern, set[str]] = {}  # with their source regions
        self._effective: dict[str, Rule] | None = None
        self._options: dict[str, dict[str, Any]] = {}
        self._extended: dict[str, dict[str, Any]] = {}
        self._indexes: dict[str, RuleIndex] = {}
        self._sources = {rule.source for rule in self._configured.values()}
        self.same_named: set[str] = set()
        self.renamed: dict[str, tuple[str, str]] = {}
        self.reversals: dict[str, Reversal] = {}

    def load(self, name: str, value: Any) -> None:
        """Apply a setting of `stored_rule`, named without `RULES`; unknown fields are skipped."""
        kind, _, key = name.partition("/")
        if kind == _OPTIONS:
            self._options[key] = dict(value or {})
        elif kind == _EXTENDED:
            self._extended[key] = dict(value or {})
        elif f"{RULES}{kind}/" == RENAMED:
            self.note_renamed(key, value)
        elif f"{RULES}{kind}/" == REVERSED:
            self.reversals[key] = Reversal.from_json(value)
        elif not kind and value:
            # Release 0.1.0 never raised a retention; its rules keep that meaning.
            self._load_rule(key, (self._options.get(key) or {"keep_retention": True}) | value)
        elif not kind:
            self._load_rule(key, self._extended.get(key))

    def _load_rule(self, key: str, stored: Mapping[str, Any] | None) -> None:
        rule = read_rule(stored) if stored else None
        # Release 0.2.0 stored a copy of the file's rule at each pause, without the newer options.
        if rule and stored and "from_file" not in stored and (base := self._file_rule(rule)):
            names = ("defaults_from", "exclude_settings", "literal_acls", "on_overrun")
            copy = replace(rule, from_file=True, **{name: getattr(base, name) for name in names})
            is_same = base.key != key or base.pattern == rule.pattern
            rule = copy if is_same and self.has_options_of_file(copy) else rule
        self.change(key, rule)

    def change(self, key: str, rule: Rule | None) -> None:
        """Take what a command said of a rule; None: removed."""
        self._changed[key] = rule
        self._sources.add(key.partition("/")[0])
        self._indexes.clear()
        self._effective = None
        if rule is not None:
            self._ever_stored.setdefault(rule.pattern, set()).add(rule.source)

    def has_options_of_file(self, rule: Rule) -> bool:
        """Tell whether the file would mirror a rule's topics in the same way."""
        base = self._file_rule(rule)
        return base is not None and base.options() == rule.options()

    def _file_rule(self, rule: Rule) -> Rule | None:
        in_file = (each for each in self._configured.values() if each.source == rule.source)
        return self._configured.get(rule.key) or (
            None if rule.regex else rule_for(in_file, rule.topic)
        )

    def was_stored(self, source: str, topic: str) -> bool:
        """Tell whether a command's rule covers a topic, or has done so."""
        return any(source in ours and p.matches(topic) for p, ours in self._ever_stored.items())

    @property
    def configured(self) -> list[Rule]:
        """The rules of the file."""
        return [*self._configured.values()]

    @property
    def stored(self) -> Mapping[str, Rule | None]:
        """What commands have said, by the rule's key; None: removed."""
        return self._changed

    def note_renamed(self, name: str, origin: Iterable[str]) -> None:
        """Apply a setting under `RENAMED`."""
        source, topic = origin
        self.renamed[name] = (source, topic)

    def renamed_from(self, name: str) -> tuple[str, str] | None:
        """Return the source region and topic that a rule fills a renamed mirror topic from."""
        if (origin := self.renamed.get(name)) and (rule := self.rule_of(*origin)):
            return origin if target_name(rule, origin[1]) == name else None
        return None

    def all(self) -> list[Rule]:
        """Return all rules that hold, ordered."""
        return [*self._resolved().values()]

    def _resolved(self) -> dict[str, Rule]:
        """Give the file's present options to the rules that were only paused or resumed."""
        if self._effective is None:
            states = {
                key: rule
                for key, rule in self._changed.items()
                if rule is not None and rule.from_file and not rule.promoted
            }
            changed = {key: rule for key, rule in self._changed.items() if key not in states}
            rules = {key: rule for key, rule in (self._configured | changed).items() if rule}
            bases = [*rules.values()]
            for key, state in states.items():
                wider = (rule for rule in bases if rule.source == state.source and not state.regex)
                if base := rules.get(key) or _narrowed(rule_for(wider, state.topic), state.topic):
                    names = ("paused", "resume_at", "resumed_ms")
                    rules[key] = replace(base, **{name: getattr(state, name) for name in names})
            self._effective = dict(sorted(rules.items()))
        return self._effective

    def of(self, source: str) -> list[Rule]:
        """Return the rules for topics of one region."""
        always = [Rule(source, topic, priority="control") for topic in self._always]
        return [*always, *(rule for rule in self.all() if rule.source == source)]

    def source_of(self, copy: str) -> str:
        """Return the region whose topic is copied to one of the same name here; empty: none.

        A pattern does not tell: our own topics may match it, too.
        """
        for source in sorted(self._sources):
            rule = self.rule_of(source, copy) if f"{source}/{copy}" in self.same_named else None
            if rule is not None and rule.same_name and not rule.promoted:
                return source
        return ""

    def rule_of(self, source: str, topic: str) -> Rule | None:
        """Return the rule that mirrors a topic, if any."""
        if source not in self._indexes:
            self._indexes[source] = RuleIndex(self.of(source))
        return self._indexes[source].rule_for(topic)

    def covering(self, source: str, topic: str) -> Rule:
        """Return the rule of a topic, made of the pattern that covers it if it has none.

        Raises:
            InvalidChangeError: It is not copied.
        """
        wider = None if self.find(source, topic) else rule_for(self.of(source), topic)
        if wider is None:
            return self.get(source, topic)
        check_topics(Pattern(topic))
        return _narrowed(wider, topic) or self.get(source, topic)

    def find(self, source: str, topic: str) -> Rule | None:
        """Return the rule that a file or a command made for a topic or pattern, if any."""
        return self._resolved().get(f"{source}/{topic}")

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


def _narrowed(wider: Rule | None, topic: str) -> Rule | None:
    """Return a pattern's rule for one of its topics, or for a narrower glob."""
    if wider is not None and not is_pattern(topic):
        return replace(wider, topic=topic, regex=False, exclude=())
    # A glob cannot inherit a regular expression's limits, and would select too much.
    return None if wider is None or wider.regex else replace(wider, topic=topic)


def read_rule(stored: Mapping[str, Any]) -> Rule:
    """Read `Rule.to_json` of any release; raises TypeError or ValueError."""
    rule = Rule(**{name: stored[name] for name in stored.keys() & Rule.__dataclass_fields__.keys()})
    try:
        rule.pattern.check("topic")
    except InvalidChangeError as error:
        raise ValueError(str(error)) from None
    # Release 0.1.0 resumes a rule without touching its newer fields.
    return replace(
        rule,
        exclude=(*rule.exclude,),
        exclude_settings=(*rule.exclude_settings,),
        promoted=rule.promoted and rule.paused,
    )
