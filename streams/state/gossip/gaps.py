"""Which key-spaces a gap in a forwarded record may hide, and the warnings about gaps. Pure."""

from collections.abc import Iterator, Mapping, Sequence

from streams.federation.directory import Directory
from streams.federation.gaps import Gaps
from streams.monitoring.problems import Problem, ProblemKind, Severity
from streams.security.gate import Setting
from streams.state.repair.excluded import Holding
from streams.state.repair.rulebook import Rulebook


def missed_on(
    directory: Directory, path: Sequence[str], time_ms: int, forwarder_gaps: Gaps
) -> set[str]:
    """Return the key-spaces that a forwarded gap may hide, beside those that its origin keeps.

    Args:
        directory: Ours.
        path: From the origin to us.
        time_ms: The record's append time.
        forwarder_gaps: What we have noted of the last forwarder as an origin.
    """
    origin, forwarder, region = path[0], path[-2], path[-1]
    if (entry := directory.entries.get(origin)) is None:
        return set()
    withheld = directory.withheld_on(path)
    if entry.residency.kept_from(region) or entry.clear_text:  # the origin leaves gaps too
        withheld = {name for name in withheld if not directory.has_path(name, origin, region)}
    if (through := directory.entries.get(forwarder)) is None:
        return withheld
    # Its rules may have been stricter when it sent the record.
    loosened = forwarder_gaps.until_ms.keys() - through.residency.kept_from(region)
    withheld.update(name for name in loosened if time_ms <= forwarder_gaps.until_ms[name])
    return withheld | {name for name, end_ms in through.gaps_until_ms.items() if time_ms <= end_ms}


def gap_problems(book: Rulebook, partition_count: int) -> Iterator[Problem]:
    """Warn of the changes that a region may hold, and that it is not known to have."""
    for origin, gaps in sorted(book.gaps.items()):
        is_evicted = origin in book.evicted
        if names := book.missing(origin, range(partition_count)):
            cause = (
                f"changes of {origin} to {', '.join(names)} may be missing here: an earlier "
                "residency rule, or another region's, has withheld them"
            )
            remedy = (
                "a neighbour that has them sends them within minutes; else give all regions the "
                f"same rules and link with {origin}, or write those entities again there"
            )
        elif gaps.is_left_out and book.is_private(origin) and not book.is_given_up(origin):
            cause = (
                f"changes of {origin} are missing here, and so are the values that they replaced: "
                "a state transfer left them out, because it has `state.replicated: false`"
            )
            remedy = f"set `state.replicated: true` in {origin}"
        else:
            continue
        if is_evicted:
            remedy = (
                "write those entities again in a region that holds them, or run `dwcp federation "
                f"evict {origin} --accept-missing` in {book.region}"
            )
        yield Problem("state", ProblemKind.STATE_INCOMPLETE, Severity.WARNING, cause, remedy)


def holding_problems(region: str, counts: Mapping[Holding, int]) -> Iterator[Problem]:
    """Warn of the entities that a node holds against their origins' present rules."""
    for (key_space, origin, setting), count in sorted(counts.items()):
        values, other_way = "values", f"allow {region} in {origin}"
        if setting is Setting.CLEAR_TEXT:
            values, other_way = "clear text", "put them again at a node with the master key"
        yield Problem(
            "state",
            ProblemKind.RESTRICTED_DATA_HELD,
            Severity.WARNING,
            f"this node holds {values} that {origin} wrote to {key_space}, which {setting} of "
            f"{origin} keeps from {region} (entities: {count:,})",
            f"add {key_space} to `state.drop_excluded` in {region} and restart its nodes, or "
            f"{other_way}; do not delete the entities here, because deletes replicate",
        )
