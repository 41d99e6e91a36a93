"""The problems of restrictions that differ between nodes or regions, or have no effect. Pure."""

import shlex
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Final

from schemas.wording import shown_names
from streams.monitoring.problems import NODE, Problem, ProblemKind, Severity
from streams.ownership.assignment import Member
from streams.security.announcements import Announcement, Unreadable, files_of
from streams.security.gate import Restrictions
from streams.security.rule_checks import (
    Rule,
    added_rules,
    differing_rules,
    unknown_regions,
    without_tables,
)
from streams.topics import SETTINGS

SHOWN_MAX: Final = 5


def binding_problems(
    announcements: Collection[Announcement], members: Collection[Member]
) -> Iterator[Problem]:
    """Name the nodes that bind members more strictly than those members' files do."""
    if damaged := [one.node for one in announcements if isinstance(one, Unreadable)]:
        yield _unreadable(damaged)
        return
    files = files_of(announcements, members)
    binders = defaultdict[tuple[Restrictions, bool], list[str]](list)
    for one in announcements:
        binders[one.restrictions, one.is_running(members)].append(one.node)
    for (binding, is_running), nodes in binders.items():
        # A node may lack the master key on purpose, and then cannot name the key-spaces.
        compared = replace(binding, clear_text=()) if is_running else binding
        added = [(node, added_rules(file, compared)) for node, file in files]
        if bound := [node for node, rules in added if rules]:
            stricter = _some(rule for _, rules in added for rule in rules)
            cause = f"the stricter restrictions of {_some(nodes)} ({stricter}) bind {_some(bound)}"
            yield _running_binder(cause) if is_running else _absent_binder(cause, nodes)


def federation_problems(
    region: str, own: Restrictions, others: Mapping[str, Restrictions]
) -> Iterator[Problem]:
    """Compare a region's rules with those of others."""
    regions_by_rules = defaultdict[str, list[str]](list)
    for other, theirs in sorted(others.items()):
        if rules := differing_rules(own, without_tables(theirs, own), (region, other)):
            regions_by_rules[_some(rules)].append(other)
    for names, regions in regions_by_rules.items():
        cause = f"the rules of {region} differ from those of {_some(regions)}: {names}"
        remedy = "each rule covers only its own region's data: give all regions the same"
        yield _differing(cause, remedy)


def name_problems(own: Restrictions, known: Collection[str]) -> Iterator[Problem]:
    """Name the rules that allow a region which nobody knows, unless that looks like a spare."""
    for rule, name, meant in [*unknown_regions(own, known)][:SHOWN_MAX]:
        cause = f"{rule} allows {name}, which is no known region"
        remedy = f"if you meant {meant}, write that" if meant else "correct the name"
        remedy += "; list a spare name beside the region that it is for"
        yield Problem(NODE, ProblemKind.RESTRICTION_INEFFECTIVE, Severity.WARNING, cause, remedy)


def _running_binder(cause: str) -> Problem:
    return _differing(cause, "give all nodes of the region the same ones, and restart them")


def _absent_binder(cause: str, nodes: Iterable[str]) -> Problem:
    return _differing(
        f"{cause}, although no node in the group has them now",
        f"restart each such node with the new file; if it is gone for good, {_retiring(nodes)}",
    )


def _unreadable(nodes: Collection[str]) -> Problem:
    cause = (
        f"the restrictions that {_some(nodes)} stored in {SETTINGS} are damaged, so no state and "
        "no topic leaves this region"
    )
    remedy = (
        "start each such node with its file; or give the running nodes all restrictions that are "
        f"to hold, and {_retiring(nodes)}"
    )
    return Problem(NODE, ProblemKind.RESTRICTIONS_UNSHARED, Severity.DEGRADED, cause, remedy)


def _retiring(nodes: Iterable[str]) -> str:
    options = " ".join(f"--node {shlex.quote(node)}" for node in sorted(set(nodes)))
    return f"run `dwcp federation leave {options}` in this region"


def _differing(cause: str, remedy: str) -> Problem:
    return Problem(NODE, ProblemKind.RESTRICTIONS_DIFFER, Severity.WARNING, cause, remedy)


def _some(items: Iterable[str | Rule]) -> str:
    return shown_names(sorted(set(map(str, items))), SHOWN_MAX)
