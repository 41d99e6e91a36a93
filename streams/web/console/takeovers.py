"""Who serves after a failover, gathered for the overview. Pure."""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from streams.monitoring.takeovers import (
    TakenHome,
    groups_text,
    has_briefing,
    is_split,
    joined_homes,
    problem_ids,
    takeover_briefing,
)


def region_takeovers(views: Sequence[Mapping[str, Any]]) -> list[TakenHome]:
    """Join the takeovers of a region's nodes."""
    return [*map(joined_homes, _by_regions(views))]


def briefed_takeovers(
    views: Sequence[Mapping[str, Any]], silent: Collection[str], now_ms: int
) -> list[dict[str, Any]]:
    """Describe each takeover as the region does that knows most, the worst first.

    The outage of a `silent` home tells of its takeover.
    """
    best = (max(reports, key=_weight) for reports in _by_regions(views))
    shown = sorted((one for one in best if one["home"] not in silent), key=_weight, reverse=True)
    return [{**taken, **_texts(taken, now_ms)} for taken in shown]


def _by_regions(views: Sequence[Mapping[str, Any]]) -> list[list[TakenHome]]:
    reports = defaultdict[tuple[str, str], list[TakenHome]](list)
    for taken in (taken for view in views for taken in view["takeovers"]):
        reports[taken["home"], taken["standby"]].append(taken)
    return [reports[regions] for regions in sorted(reports)]


def _weight(taken: TakenHome) -> tuple[bool, bool, bool]:
    return is_split(taken), "takeover" in taken, "stranded" in taken


def _texts(taken: TakenHome, now_ms: int) -> dict[str, Any]:
    if not has_briefing(taken):
        return {"note": groups_text(taken)}
    text = takeover_briefing(taken, now_ms)
    return {"briefing": text.to_json(), "problems": problem_ids(taken), "is_split": is_split(taken)}
