"""Tells an operator which regions have confirmed a request, and why the others have not. Pure."""

import enum
from collections.abc import Collection
from typing import NamedTuple

from streams.erasure.entries import Entry


class Stage(enum.StrEnum):
    """How far a region is."""

    CONFIRMED = enum.auto()
    """The region has carried the request out, and holds no earlier write of any region that has."""
    WORKING = enum.auto()
    """The region has the request, and `reason` says what it lacks."""
    SILENT = enum.auto()
    """The region has not reported."""


class Confirmation(NamedTuple):
    """One region's stage.

    Attributes:
        reason: Empty once it has confirmed.
        consensus_keys: How many it has deleted so far; None if that is unknown. `locks` too.
    """

    region: str
    stage: Stage
    reason: str = ""
    consensus_keys: int | None = None
    locks: int | None = None


def confirmations(
    entry: Entry, regions: Collection[str], partition_count: int
) -> list[Confirmation]:
    """Return the stage of each region. None is blamed for another that has yet to carry it out."""
    carried_out = {region for region in regions if entry.report(region).is_carried_out}

    def confirmation(region: str) -> Confirmation:
        report = entry.report(region)
        if report.is_carried_out:
            if uncovered := ", ".join(sorted(carried_out - report.covers)):
                reason = f"it has yet to receive and erase the earlier writes of {uncovered}"
                return Confirmation(region, Stage.WORKING, reason)
            return Confirmation(region, Stage.CONFIRMED)
        if region not in entry.reports:
            reason = "it is silent, and receives the erasure when its link is up"
            return Confirmation(region, Stage.SILENT, reason)
        if not report.has_all_keys:
            reason = "its nodes lack the master key for some keys in dwcp.keys"
        elif len(report.cuts) < partition_count:
            which = "one of its partitions"
            if not report.cuts:
                which = "all of its partitions wait for one that"
            reason = (
                f"{which} has no owner, is stopped, or has an open transaction or misplaced changes"
            )
        else:
            reason = "one of its nodes or consensus groups has not answered"
        return Confirmation(region, Stage.WORKING, reason)

    return [_with_counts(confirmation(region), entry) for region in sorted(regions)]


def _with_counts(confirmation: Confirmation, entry: Entry) -> Confirmation:
    report = entry.reports.get(confirmation.region)
    if report is None or (deleted := report.deleted_total()) is None:
        return confirmation
    return confirmation._replace(consensus_keys=deleted.keys, locks=deleted.locks)
