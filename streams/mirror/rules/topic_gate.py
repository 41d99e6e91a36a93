"""Whether a topic's records, or anything derived from them, may go to a region. Pure.

Every way out asks `TopicGate.refusal`. That gathers all restrictions that bind the topic, and has
`streams.security.gate` judge each: the region's own, those that a copy has inherited, and for
`dwcp.merged` and the outputs of tables those of every region.
"""

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from enum import Enum, auto

from connectors.encryption import KEYS_TOPIC
from streams.mirror.model.origin_rules import (
    ANY_STATE,
    Federation,
    OriginRule,
    OriginRules,
    lineage,
)
from streams.mirror.rules.naming import is_control_copy, is_internal
from streams.mirror.rules.rules import Rules
from streams.security.copy_notices import digest
from streams.security.gate import Restrictions, Target, holds_state
from streams.security.residency import Residency
from streams.topics import SETTINGS


class Use(Enum):
    """What a region would get of a topic."""

    MIRROR = auto()  # a mirror topic of its own
    RECORDS = auto()  # some records, such as the stranded ones of a failback
    SUMMARY = auto()  # hashes, offsets, settings, ACLs, or the metadata of commits


@dataclass(frozen=True, slots=True)
class TopicGate:
    """The gate for the topics of one cluster.

    Attributes:
        region: Whose cluster it is.
        residency: The restrictions of this node's region.
        rules: By which that cluster mirrors.
        inherited: What its topics have inherited.
        peers: The regions whose names begin those of its mirror topics.
        federation: Returns the other regions, with their rules.
        announced: For another region's cluster, which this node reads directly: returns the
            restrictions that it stores, or None.
    """

    region: str
    residency: Residency
    rules: Rules
    inherited: OriginRules
    peers: Collection[str]
    federation: Callable[[], Federation]
    announced: Callable[[], Restrictions | None] | None = None

    def refusal(self, topic: str, target: str, use: Use) -> str:
        """Return why a region must not have this of a topic; empty if it may."""
        if is_internal(topic):
            return f"{'it' if use is Use.MIRROR else topic} is Kafka's or DWCP's own topic"
        return next(filter(None, self._verdicts(topic, target, use)), "")

    def copy_refusal(self, topic: str, target: str) -> str:
        """Return why a region must not learn of a topic that is a copy; empty for other topics."""
        is_copy = self.inherited.of(topic) or self.has_missed_rule(topic)
        return self.refusal(topic, target, Use.SUMMARY) if is_copy else ""

    def origins(self, topic: str, topic_id: str = "") -> list[OriginRule]:
        """Return the rules that a copy of a topic inherits, beginning with its own region's."""
        return [self._own(topic), *self._upstream(topic, topic_id), *self._writers(topic)]

    def regions_for_rows(self, topic: str) -> list[str] | None:
        """Return where the rows of a table with this input may go; None if anywhere."""

        def is_refused(target: str | Target) -> bool:
            inherited = self._inherited_verdicts(topic, target, is_returning=False)
            return bool(self.residency.refusal(topic, target)) or any(inherited)

        if not is_refused(Target.EVERYWHERE):
            return None
        named = self.residency.restrictions.named_regions
        for origin in self._upstream(topic):
            named |= {origin.region, *(origin.restrictions or Restrictions()).named_regions}
        return sorted(region for region in named if not is_refused(region))

    def misplaced(self) -> dict[str, OriginRule]:
        """Return the copies that this region holds although a rule of theirs excludes it."""
        federation = self.federation()
        rules = ((key.copy, rule.following(federation)) for key, rule in self.inherited.items())
        return {copy: rule for copy, rule in rules if rule.refusal(self.region, copy)}

    def has_missed_rule(self, topic: str) -> bool:
        """Tell whether a notice shows that a topic has inherited a rule that this node lacks."""
        notices = self.residency.copy_notices
        if not notices or self.announced is not None:
            return False
        known = {rule.digest for rule in self.inherited.of(topic)}
        return not known.issuperset(notices.get(digest(topic), ()))

    def _verdicts(self, topic: str, target: str, use: Use) -> Iterator[str]:
        source, _ = self.rules.origin_of(topic, self.region, self.peers)
        is_returning = source == target and use is not Use.MIRROR
        # A region may compare its topic with our copy. Stranded records are ours, though.
        if not (is_returning and use is Use.SUMMARY):
            yield from self._own_verdicts(topic, target)
        if use is Use.MIRROR:
            yield self.rules.refusal(topic, ())  # its name hides where it has been
            yield from self._chain_verdicts(topic, target)
        elif use is Use.RECORDS and not is_returning:
            yield self.rules.refusal(topic, self.peers)
        yield from self._inherited_verdicts(topic, target, is_returning=is_returning)

    def _inherited_verdicts(
        self, topic: str, target: str | Target, *, is_returning: bool
    ) -> Iterator[str]:
        for origin in self._upstream(topic):
            yield origin.refusal(target, topic)
            if origin.region != target and not is_returning:
                yield self._copy_verdict(origin, target)
        if self.has_missed_rule(topic) and not is_returning:
            yield f"it is a copy whose residency rules have changed, and {SETTINGS} cannot be read"

    def _own_verdicts(self, topic: str, target: str) -> Iterator[str]:
        yield self.residency.refusal(topic, target)
        if self.announced is not None:
            yield self._own(topic).refusal(target)
        for writer in self._writers(topic):
            if writer.restrictions is None and writer.region != target:
                remedy = "enable gossip in all regions"
                yield f"{writer.region} has not announced its residency rules: {remedy}"
            yield writer.refusal(target, topic)

    def _chain_verdicts(self, topic: str, target: str) -> Iterator[str]:
        """Judge the path that a copy's name shows."""
        for origin in self._named(topic, target):
            if origin.region == target:
                yield f"{origin.relation}: mirroring it back would be a loop"
            elif origin.region not in self.federation() and origin.topic != KEYS_TOPIC:
                yield _unannounced(origin)  # a cluster without a node

    def _copy_verdict(self, origin: OriginRule, target: str | Target) -> str:
        if origin.topic == KEYS_TOPIC:  # an erasure could not reach a copy whose rule was removed
            return f"{origin.relation}: keys are mirrored from there without a rule"
        if origin.restrictions is None and origin.region in self.federation():
            return _unannounced(origin)
        if origin.topic != ANY_STATE and (text := self.residency.refusal(origin.topic, target)):
            return f"{text} ({origin.relation})"
        return ""

    def _own(self, topic: str) -> OriginRule:
        if self.announced is None:
            return OriginRule.of(self.region, topic, self.residency.restrictions)
        rule = OriginRule(self.region, topic)
        if (restrictions := self.announced()) is not None:
            rule = OriginRule.of(self.region, topic, restrictions)
        return rule.following(self.federation())

    def _upstream(self, topic: str, topic_id: str = "") -> list[OriginRule]:
        """Return a topic's stored rules, and those of origins that its name or its log shows."""
        stored = self.inherited.of(topic, topic_id)
        named = self._named(topic)
        former = [rule for one in (*stored, *named) for rule in self.inherited.of_log(one.topic)]
        known = {rule[:2] for rule in stored}
        further = {rule[:2]: rule for rule in (*named, *former) if rule[:2] not in known}
        rules = [rule for rule in (*stored, *further.values()) if rule.region != self.region]
        federation = self.federation() if rules else {}
        return [rule.following(federation) for rule in rules]

    def _named(self, topic: str, *others: str) -> list[OriginRule]:
        if not is_control_copy(topic) and not lineage(topic, self.peers):
            return []
        return lineage(topic, {*self.peers, *self.federation(), *others})

    def _writers(self, topic: str) -> list[OriginRule]:
        """Return the rules of all regions whose writes a topic of merged entities may hold."""
        federation = self.federation() if holds_state(topic) else {}
        return [OriginRule(name, ANY_STATE).following(federation) for name in sorted(federation)]


def _unannounced(origin: OriginRule) -> str:
    return f"{origin.relation}, which has not announced its residency rules: mirror it from there"
