"""The residency rules that a mirror topic has inherited, as `dwcp.settings` stores them. Pure.

A copy has a rule for each region whose records it holds. The rule is stored before the first of
them is written, and under the topic's id. So it outlives peers, mirror rules and promotions, and
ends with the topic. Only news from the origin changes it: the origin's entry in the directory of
regions, its list of topics, or the list of a region in between, if that has heard more recently.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Any, Final, NamedTuple, Self

from connectors.topic_ids import may_be_same
from streams.security import gate
from streams.security.copy_notices import rule_digest
from streams.security.gate import Restrictions, Target, Topic
from streams.security.residency import Residency
from streams.settings_keys import SettingPrefix

ORIGINS: Final = SettingPrefix.MIRROR_ORIGIN  # see `OriginKey`
# For the log of a service. Its members tell each other these rules.
INHERITED: Final = SettingPrefix.INHERITED_RESIDENCY
ANY_STATE: Final = ""  # in place of a topic: see `gate.holds_state`

Federation = Mapping[str, Residency | None]
"""All other regions that are known, each with its residency rules if it has announced them."""

_UNRESTRICTED: Final = Restrictions()


class OriginRule(NamedTuple):
    """Where a region lets the records of one of its topics go.

    Attributes:
        topic: Its name in that region, or `ANY_STATE`.
        restrictions: Those that concern it; None while they are unknown.
        changed_ms: When a region heard of their last change from the origin itself.
        announced: What the directory said last. An entry that stays the same is no news.
    """

    region: str
    topic: str
    restrictions: Restrictions | None = None
    changed_ms: int = 0
    announced: Restrictions | None = None

    @classmethod
    def of(cls, region: str, topic: str, restrictions: Restrictions) -> Self:
        """Take what concerns a topic from all restrictions of its region."""
        if topic == ANY_STATE:  # a region that keeps its state to itself adds none to ours
            return cls(region, topic, replace(restrictions, topics={}, is_replicated=True))
        return cls(region, topic, gate.concerning(restrictions, Topic(topic)))

    @classmethod
    def of_service_log(cls, region: str, topic: str, allowed: Collection[str] | None) -> Self:
        """Take the form in which the members of a log keep it; None: anywhere."""
        return cls(region, topic, Restrictions({} if allowed is None else {topic: allowed}))

    @classmethod
    def from_record(cls, record: Mapping[str, Any]) -> Self:
        """Read a `MirrorOrigin` message, or a stored rule."""
        return cls(
            record["region"],
            record["topic"],
            _read_restrictions(record["restrictions"]),
            int(record["changed_ms"]),
            _read_restrictions(record.get("announced")),
        )

    def to_record(self) -> dict[str, Any]:
        """Return the `MirrorOrigin` that tells another region."""
        return {
            "region": self.region,
            "topic": self.topic,
            "restrictions": _restrictions_record(self.restrictions),
            "changed_ms": self.changed_ms,
        }

    def to_setting(self) -> dict[str, Any]:
        """Return what is stored."""
        return self.to_record() | {"announced": _restrictions_record(self.announced)}

    @property
    def relation(self) -> str:
        """What a topic has to do with this rule, for a message."""
        if self.topic == ANY_STATE:
            return f"a rule of {self.region}"
        return f"it is a copy of a topic of {self.region}"

    @property
    def digest(self) -> str:
        """What its notice says; empty if it needs none."""
        return rule_digest(self.region, self.topic, self.restrictions)

    def refusal(self, target: str | Target, holder: str = "") -> str:
        """Return why its known restrictions keep the records from a region; else empty.

        Args:
            target: That region.
            holder: The topic that has them. Its name may show which key-spaces it can hold.
        """
        if target == self.region or self.restrictions is None:
            return ""
        if self.topic == ANY_STATE:
            refusal = gate.state_refusal(self.restrictions, holder, target)
        else:
            refusal = gate.refusal(self.restrictions, Topic(self.topic), target)
        return f"{refusal} ({self.relation})" if refusal else ""

    def following(self, federation: Federation, now_ms: int = 0) -> Self:
        """Apply the origin's entry in the directory, if that has changed."""
        announced = self._announced_in(federation)
        if announced is None or announced == self.announced:
            return self
        if self.restrictions is None:  # the entry can be of any age, so it gets no time
            return self._replace(restrictions=announced, announced=announced)
        is_first = self.announced is None
        restrictions = announced.strictest(self.restrictions) if is_first else announced
        return self._changed(restrictions, now_ms)._replace(announced=announced)

    def told_by_origin(self, told: Self, federation: Federation, now_ms: int) -> Self:
        """Apply the origin's list. It may lag behind the directory, so both must allow."""
        if told.restrictions is None:
            return self
        announced = self._announced_in(federation) or _UNRESTRICTED
        return self._changed(told.restrictions.strictest(announced), now_ms)

    def told_by_other(self, told: Self, *, wins_tie: bool) -> Self:
        """Apply the list of a region in between, unless it is older than what is known."""
        is_newer = told.changed_ms > self.changed_ms
        is_tie = told.changed_ms == self.changed_ms
        is_news = self.restrictions is None or is_newer or (is_tie and wins_tie)
        if told.restrictions is None or not is_news:
            return self
        return self._replace(restrictions=told.restrictions, changed_ms=told.changed_ms)

    def _announced_in(self, federation: Federation) -> Restrictions | None:
        if (residency := federation.get(self.region)) is None:
            return None
        return self.of(self.region, self.topic, residency.restrictions).restrictions

    def _changed(self, restrictions: Restrictions, now_ms: int) -> Self:
        if restrictions == self.restrictions:
            return self
        changed_ms = max(now_ms, self.changed_ms + 1) if now_ms else self.changed_ms
        return self._replace(restrictions=restrictions, changed_ms=changed_ms)


def no_regions() -> Federation:
    """Return the federation of a cluster whose directory this process does not read."""
    return {}


class OriginKey(NamedTuple):
    """Names a stored rule. Each origin has its own, so nodes cannot undo each other's writes."""

    copy: str
    copy_id: str
    region: str
    topic: str

    def __str__(self) -> str:
        return ORIGINS + "/".join(self)  # neither topics nor regions have a slash in their names


class OriginRules:
    """The rules that the topics of one cluster have inherited.

    Attributes:
        unsaved: Those that hold although `dwcp.settings` does not have them, or has lost them.
    """

    def __init__(self) -> None:
        self.unsaved: set[OriginKey] = set()
        self._copies: dict[str, dict[OriginKey, OriginRule]] = {}
        self._service_logs: dict[str, dict[str, OriginRule]] = {}  # by topic and origin

    def __iter__(self) -> Iterator[OriginKey]:
        return (key for rules in self._copies.values() for key in rules)

    def load(self, name: str, value: Any) -> None:
        """Apply a setting, named without `ORIGINS`; raises LookupError, TypeError or ValueError."""
        key = OriginKey(*name.split("/"))
        if value is not None:
            self._copies.setdefault(key.copy, {})[key] = OriginRule.from_record(value)
        elif self._copies.get(key.copy, {}).pop(key, None) and not self._copies[key.copy]:
            del self._copies[key.copy]
        self.unsaved.discard(key)

    def load_service_log(self, name: str, allowed: Collection[str] | None) -> None:
        """Apply a setting, named without `INHERITED`."""
        topic, region = name.split("/")
        rule = OriginRule.of_service_log(region, topic, allowed)
        self._service_logs.setdefault(topic, {})[region] = rule

    def doubt(self) -> None:
        """Keep all rules while the settings are read anew: a loss must not lift them."""
        self.unsaved.update(self)

    def adopt(self, copy: str, copy_id: str, rules: Iterable[OriginRule]) -> None:
        """Give a copy the rules that it lacks."""
        for rule in rules:
            key = OriginKey(copy, copy_id, rule.region, rule.topic)
            if self.get(key) is None:
                self._copies.setdefault(copy, {})[key] = rule
                self.unsaved.add(key)

    def get(self, key: OriginKey) -> OriginRule | None:
        """Return one rule."""
        return self._copies.get(key.copy, {}).get(key)

    def items(self) -> Iterator[tuple[OriginKey, OriginRule]]:
        """Yield the rules of all copies."""
        for rules in self._copies.values():
            yield from rules.items()

    def of(self, topic: str, topic_id: str = "") -> list[OriginRule]:
        """Return a topic's rules; without its id, also those of a deleted topic of this name."""
        rules = [
            rule
            for key, rule in self._copies.get(topic, {}).items()
            if not topic_id or may_be_same(key.copy_id, topic_id)
        ]
        return [*rules, *self.of_log(topic)]

    def of_log(self, topic: str) -> list[OriginRule]:
        """Return the rules of all regions that have written a service log with failover."""
        return [*self._service_logs.get(topic, {}).values()]


def lineage(topic: str, regions: Collection[str]) -> list[OriginRule]:
    """Return the origins that a name shows, the nearest first: `b.a.orders` came from a via b."""
    origins = []
    while region := next((name for name in regions if topic.startswith(f"{name}.")), None):
        topic = topic.removeprefix(f"{region}.")
        origins.append(OriginRule(region, topic))
    return origins


def _restrictions_record(restrictions: Restrictions | None) -> dict[str, Any] | None:
    if restrictions is None:
        return None
    return {
        "topics": {name: [*regions] for name, regions in restrictions.topics.items()},
        "key_spaces": {name: [*regions] for name, regions in restrictions.key_spaces.items()},
        "clear_text": [*restrictions.clear_text],
        "is_replicated": restrictions.is_replicated,
    }


def _read_restrictions(record: Mapping[str, Any] | None) -> Restrictions | None:
    if record is None:
        return None
    return Restrictions(
        record["topics"], record["key_spaces"], record["clear_text"], record["is_replicated"]
    )
