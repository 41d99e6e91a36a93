"""What a region lacks of an origin's log although that origin's rules allow it. Pure.

A withheld change leaves a gap that names no key-space, and its offset is never read again.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence

from streams.monitoring.problems import Problem, ProblemKind, Severity
from streams.state.gossip.directory import Directory
from streams.state.repair.rulebook import Gaps


def missed_on(directory: Directory, path: Sequence[str]) -> set[str]:
    """Return the key-spaces that a gap probably hides, of those that a path's end may hold."""
    origin, region = path[0], path[-1]
    if (entry := directory.entries.get(origin)) is None:
        return set()
    withheld = directory.withheld_on(path)
    if entry.residency.kept_from(region) or entry.clear_text:  # the origin leaves gaps too
        return {name for name in withheld if not directory.has_path(name, origin, region)}
    return withheld or set(entry.key_spaces)  # an earlier rule kept them from a forwarder


def gap_problems(
    region: str, directory: Directory, gaps: Mapping[str, Gaps], restricted: Collection[str]
) -> Iterator[Problem]:
    """Warn of what will not arrive. Anti-entropy fills the key-spaces that no rule names."""
    for origin in sorted(gaps.keys() & directory.entries.keys()):
        kept = directory.entries[origin].residency.kept_from(region)
        if names := [n for n in gaps[origin].missed if n in restricted and n not in kept]:
            yield Problem(
                "state",
                ProblemKind.STATE_INCOMPLETE,
                Severity.WARNING,
                f"changes of {origin} to {', '.join(names)} may be missing here: an earlier "
                "residency rule, or another region's, has withheld them",
                f"link with {origin} and write those entities again there, or replace this "
                "region; see docs/rare-cases/operations.md",
            )
