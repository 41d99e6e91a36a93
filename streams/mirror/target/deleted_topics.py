"""Forgets the topics that were deleted in both clusters.

Otherwise a pause or a promotion would stay in the status for ever, and would apply to the next
topic of that name. Kafka does not list a topic that we may not describe, so both clusters are asked
by name. They are asked twice, because a broker may not have heard of a new topic yet.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

import structlog

from connectors.timing import now_s
from streams.mirror.rules.naming import is_control, target_name
from streams.mirror.rules.rule import Rule
from streams.mirror.rules.rules import rule_for
from streams.mirror.target.context import TaskContext

log = structlog.get_logger(__name__)

PAUSE_MAX_S: Final = 600.0  # between questions about a hidden topic: Kafka logs each denial

Targets = Mapping[str, Collection[str]]
"""The names that each source topic's mirror topics have had."""


class _Unlisted(NamedTuple):
    """A topic that neither cluster lists; `is_absent` if both have once said that it is gone."""

    since_s: float
    due_s: float
    is_absent: bool = False


class DeletedTopics:
    """For one source region."""

    def __init__(self, source: str, context: TaskContext) -> None:
        self._source = source
        self._context = context
        self._unlisted: dict[str, _Unlisted] = {}

    async def look(self, listed: Collection[str]) -> None:
        """Call it every few seconds with the topics that the source lists; raises LogError."""
        context, time_s = self._context, now_s()
        if not (context.workload.is_leader and context.inspector.queries.reaches(self._source)):
            self._unlisted.clear()
            return
        targets = {name: names for name, names in self._remembered().items() if name not in listed}
        existing = {*await context.log.list_topics()} if targets else set()
        self._unlisted = {
            name: self._unlisted.get(name, _Unlisted(time_s, time_s))
            for name in targets
            if existing.isdisjoint(targets[name])
        }
        due = {name: state for name, state in self._unlisted.items() if state.due_s <= time_s}
        for name, (since_s, *_) in due.items():
            self._unlisted[name] = _Unlisted(since_s, time_s + min(time_s - since_s, PAUSE_MAX_S))
        absent = await self._absent({name: targets[name] for name in due}) if due else []
        for name in absent:
            self._unlisted[name] = _Unlisted(due[name].since_s, time_s, is_absent=True)
        if deleted := {name: targets[name] for name in absent if due[name].is_absent}:
            await self._forget(deleted, {*listed, *targets}.difference(deleted))

    def _remembered(self) -> Targets:
        """Return the topics that something is stored about. A pause may be ahead of its topic."""
        targets = defaultdict(set)
        for target, name in self._context.marks.marked(self._source):
            targets[name].add(target)
        for rule in self._commands_rules():
            if rule.pattern.is_name and (rule.promoted or not rule.paused):
                targets[rule.topic].add(target_name(rule, rule.topic))
        return {name: names for name, names in targets.items() if not is_control(name)}

    def _commands_rules(self) -> list[Rule]:
        """Return the stored rules that neither `dwcp mirror add` nor a file has asked for."""
        rules, is_only_file = self._context.rules, self._context.workload.roster.is_uniform
        in_file = {rule.key for rule in rules.configured}
        return [
            rule
            for rule in filter(None, rules.stored.values())
            if rule.source == self._source
            and rule.key not in in_file
            and (rule.is_implicit or (rule.from_file and is_only_file))
        ]

    async def _absent(self, targets: Targets) -> list[str]:
        inspector = self._context.inspector
        at_source = await inspector.absent(self._source, targets)
        asked = {target for name in at_source for target in targets[name]}
        here = await inspector.absent(inspector.region, asked)
        return [name for name in at_source if here.issuperset(targets[name])]

    async def _forget(self, deleted: Targets, remaining: Collection[str]) -> None:
        """The marks go last: after a failure, they lead to the rules again."""
        context = self._context
        await context.rule_store.catch_up()
        rules = (r for r in self._commands_rules() if self._is_spent(r, deleted, remaining))
        await context.rule_store.forget([*(rule.key for rule in rules), *self._returned(deleted)])
        await context.marks.forget(self._source, deleted)
        names = sorted(deleted)
        log.info("mirror.forgotten", source=self._source, count=len(names), topics=names[:10])

    def _returned(self, topics: Collection[str]) -> set[str]:
        """Return the keys of the rules that a failback has given up for a pattern."""
        rules = self._context.rules
        keys = {f"{self._source}/{topic}" for topic in topics} - {r.key for r in rules.configured}
        return {key for key in keys if key in rules.reversals and rules.stored.get(key) is None}

    def _is_spent(self, rule: Rule, deleted: Collection[str], remaining: Collection[str]) -> bool:
        """A glob that was resumed ends with its last topic, if a wider rule takes the next."""
        if rule.pattern.is_name:
            return rule.topic in deleted
        others = (other for other in self._context.rules.of(self._source) if other.key != rule.key)
        return (
            not rule.paused
            and any(map(rule.pattern.matches, deleted))
            and not any(map(rule.pattern.matches, remaining))
            and rule_for(others, rule.topic) is not None
        )
