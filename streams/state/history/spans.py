"""Decides whether a region can serve a time, from what its nodes tell of their partitions. Pure."""

from collections.abc import Sequence
from typing import Final

from typing_extensions import TypedDict

from schemas.errors import DwcpError, InvalidChangeError, NotYetError
from schemas.past_times import time_text

BEHIND_S_MAX: Final = 5.0  # idle regions mark the time every second
_BEGINNINGS: Final = (
    "The history reaches back state.history_hours, but not beyond the region's first start with "
    "it, or its last state transfer, refill or repair"
)


class ServedSpan(TypedDict):
    """The times that a partition can serve, in Unix milliseconds."""

    partition: int
    earliest_ms: int | None
    """None without a checkpoint"""
    now_ms: int
    """By Kafka's clock"""
    heard_ms: dict[str, int]
    """How far each active region's log is applied"""
    behind: list[str]
    """The regions that are silent, or whose last record is not recent"""


def check_reach(spans: Sequence[ServedSpan], field: str, given: str, time_ms: int) -> None:
    """Raise a `DwcpError` unless a time lies between the history's beginning and now."""
    if (now_ms := max(span["now_ms"] for span in spans)) < time_ms:
        raise InvalidChangeError(field, given, f"give a past time: it is {time_text(now_ms)} now")
    for span in spans:
        if span["earliest_ms"] is None:
            raise NotYetError(
                f"partition {span['partition']} has no history yet, so no time can be served. It "
                "begins seconds after a first start or a state transfer; otherwise see "
                "`dwcp status`, and state.history_hours of that partition's node"
            )
    if time_ms < (earliest_ms := max(span["earliest_ms"] or 0 for span in spans)):
        remedy = f"the earliest time that can be served is {time_text(earliest_ms)}. {_BEGINNINGS}"
        raise InvalidChangeError(field, given, remedy)


def unheard_error(spans: Sequence[ServedSpan], time_ms: int) -> DwcpError | None:
    """Return why writes from up to a time may be missing, if they may."""
    heard = [(ms, region) for span in spans for region, ms in span["heard_ms"].items()]
    heard_ms, region = min(heard)
    if heard_ms > time_ms:
        return None
    last = f"has arrived only up to {time_text(heard_ms - 1)}" if heard_ms else "has not arrived"
    return NotYetError(
        f"the log of {region} {last}, so writes from before {time_text(time_ms)} may be missing: "
        "see `dwcp status`, and wait for that region or give an earlier time"
    )


def behind_error(spans: Sequence[ServedSpan], planned_ms: int) -> DwcpError | None:
    """Return why an undo could miss some region's bad writes, if it could."""
    behind = {region for span in spans for region in span["behind"]}
    behind |= {r for span in spans for r, ms in span["heard_ms"].items() if ms <= planned_ms}
    if not behind:
        return None
    return NotYetError(
        f"{', '.join(sorted(behind))}: silent, behind, or with a wrong clock, so an undo could "
        "miss writes. Nothing was changed: see `dwcp status`, and repeat it when all have caught up"
    )
