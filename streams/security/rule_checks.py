"""Finds restrictions that differ from others, and rules that seem to miss their aim. Pure."""

import difflib
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from functools import lru_cache
from typing import Final, NamedTuple

from streams.security import gate
from streams.security.gate import Entities, Restrictions, Setting, Target, Topic
from streams.topics import TABLES

_SIMILARITY_MIN: Final = 0.75  # of a misspelt name with the right one


class Rule(NamedTuple):
    """One entry of a setting; `name` is empty for a setting that has no entries."""

    setting: Setting
    name: str = ""

    def __str__(self) -> str:
        return f"{self.setting}.{self.name}" if self.name else str(self.setting)


class UnknownRegion(NamedTuple):
    """A name in a rule that no region has; `meant` is a region that it resembles, if any."""

    rule: Rule
    name: str
    meant: str | None


def added_rules(restrictions: Restrictions, stricter: Restrictions) -> list[Rule]:
    """Return the rules by which `stricter` adds to these restrictions."""
    both = restrictions.strictest(stricter)
    before = dict(_entries(restrictions))
    added = [rule for rule, regions in _entries(both) if before.get(rule) != regions]
    if both.clear_text != restrictions.clear_text:
        added.append(Rule(Setting.CLEAR_TEXT))
    if both.is_replicated != restrictions.is_replicated:
        added.append(Rule(Setting.REPLICATED))
    return added


@lru_cache  # health asks often, and each rule is compared with all others
def differing_rules(
    ours: Restrictions, theirs: Restrictions, pair: tuple[str, str]
) -> Sequence[Rule]:
    """Return the residency rules for which no one file could serve a pair of regions.

    A region's rule says nothing about that region itself. So only third regions can be compared.
    """
    entries = [*_entries(ours), *_entries(theirs)]
    named = {region for _, regions in entries for region in regions}
    targets: list[str | Target] = [Target.EVERYWHERE, *named.difference(pair)]
    return [
        rule
        for rule in sorted({rule for rule, _ in entries})
        if any(_refuses(ours, rule, one) != _refuses(theirs, rule, one) for one in targets)
    ]


def without_tables(theirs: Restrictions, ours: Restrictions) -> Restrictions:
    """Leave out the rules that may stem from a table's input, unless our file has them too."""
    rules = theirs.key_spaces
    derived = {name for name in rules if name.startswith(TABLES) or TABLES + name in rules}
    written = (name for name in rules if name not in derived or name in ours.key_spaces)
    return replace(theirs, key_spaces={name: rules[name] for name in written})


def unknown_regions(restrictions: Restrictions, known: Collection[str]) -> Iterator[UnknownRegion]:
    """Yield the names in rules that are more likely a mistake than a spare name for later.

    A spare name stands beside a known region, and resembles none that the rule leaves out.
    """
    for rule, regions in _entries(restrictions):
        names = [name for name in regions if name not in known]
        for name in names:
            similar = difflib.get_close_matches(name, sorted(known), 1, _SIMILARITY_MIN)
            if similar and similar[0] not in regions:
                yield UnknownRegion(rule, name, similar[0])
            elif len(names) == len(regions):
                yield UnknownRegion(rule, name, None)


def _entries(restrictions: Restrictions) -> Iterator[tuple[Rule, Collection[str]]]:
    for name, regions in restrictions.topics.items():
        yield Rule(Setting.TOPICS, name), regions
    for name, regions in restrictions.key_spaces.items():
        yield Rule(Setting.KEY_SPACES, name), regions


def _refuses(restrictions: Restrictions, rule: Rule, target: str | Target) -> bool:
    """Ask the gate about what a rule names, under the setting of that rule alone."""
    content = Topic(rule.name) if rule.setting is Setting.TOPICS else Entities(rule.name)
    return gate.refusal(_alone(restrictions, rule.setting), content, target) is not None


@lru_cache
def _alone(restrictions: Restrictions, setting: Setting) -> Restrictions:
    if setting is Setting.TOPICS:
        return Restrictions(topics=restrictions.topics)
    return Restrictions(key_spaces=restrictions.key_spaces)
