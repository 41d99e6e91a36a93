"""Who serves after a failover, and what is stranded in the old home once that answers. Pure."""

from collections.abc import Iterator, Sequence
from typing import Final, NotRequired

from typing_extensions import TypedDict

from schemas.wording import shown_names
from streams.monitoring.outages import (
    Briefing,
    Fact,
    Takeover,
    failback_advice,
    failback_command,
    failover_command,
    not_copied_texts,
    takeover_facts,
)
from streams.monitoring.problems import ProblemKind, problem_id

_KINDS: Final = (ProblemKind.FAILED_OVER, ProblemKind.SPLIT_BRAIN)


class StrandedCount(TypedDict):
    """The lag of promoted topics: what only their old home holds."""

    records: int | None
    """In the `measured` partitions, with transaction markers; null if there is none"""
    measured: int
    """How many of the `partitions` this node has compared with the old home"""
    partitions: int
    topics: list[str]
    """Those with stranded records"""
    written: list[str]
    """Those that were written to in the old home within the last minute"""


class TakenHome(TypedDict):
    """`standby` serves in place of `home`. With no other key, that is known of its groups only."""

    home: str
    standby: str
    takeover: NotRequired[Takeover]
    """Only the standby has this record"""
    stranded: NotRequired[StrandedCount]
    """Given if topics were promoted"""


def problem_ids(taken: TakenHome) -> list[str]:
    """Return the `id` of each problem that the briefing of a takeover tells of."""
    return [problem_id(kind, taken["home"]) for kind in _KINDS] if has_briefing(taken) else []


def has_briefing(taken: TakenHome) -> bool:
    """Tell whether it is more than a move of groups, which may well be planned and final."""
    return "takeover" in taken or "stranded" in taken


def is_split(taken: TakenHome) -> bool:
    """Tell whether applications still write in the old home."""
    return "stranded" in taken and bool(taken["stranded"]["written"])


def groups_text(taken: TakenHome) -> str:
    """Say who serves, where there is no briefing."""
    return f"{taken['standby']} serves the consumer groups that were in {taken['home']}"


def joined_homes(reports: Sequence[TakenHome]) -> TakenHome:
    """Return one takeover from what the nodes of a region report of it."""
    taken = max(reports, key=has_briefing).copy()
    if counts := [one["stranded"] for one in reports if "stranded" in one]:
        known = [count["records"] for count in counts if count["records"] is not None]
        taken["stranded"] = StrandedCount(
            records=sum(known) if known else None,
            measured=sum(count["measured"] for count in counts),
            partitions=max(count["partitions"] for count in counts),
            topics=sorted({name for count in counts for name in count["topics"]}),
            written=sorted({name for count in counts for name in count["written"]}),
        )
    return taken


def takeover_briefing(taken: TakenHome, now_ms: int) -> Briefing:
    """Describe a takeover whose old home is not silent."""
    home, standby = taken["home"], taken["standby"]
    title = f"{standby} has taken over from {home}"
    summary = f"Run the applications that it has taken over only in {standby}."
    command = failback_command(home, standby)
    if (takeover := taken.get("takeover")) is None:
        advice = "If that was a failover, see how to fail back"
    elif takeover["unfinished"]:
        advice = "The failover is unfinished. See what remains, and repeat it"
        command = failover_command(home, standby)
    else:
        advice = f"When you are ready, {failback_advice(home, standby, takeover)}"
    if is_split(taken):
        summary = f"{title}, and gets none of these records."
        title = f"Applications still write in {home}"
        advice = f"Stop the producers in {home}, or point them to {standby}. {advice}"
    return Briefing(title, summary, [*_facts(taken, now_ms)], advice, command)


def _facts(taken: TakenHome, now_ms: int) -> Iterator[Fact]:
    if takeover := taken.get("takeover"):
        yield from takeover_facts(takeover, takeover["unfinished"], now_ms)
        yield from (Fact("Not copied then", text) for text in not_copied_texts(takeover, now_ms))
    if count := taken.get("stranded"):
        yield Fact("Stranded", _stranded_text(count, taken["home"]))
        if count["written"]:
            yield Fact("Still written", f"{shown_names(count['written'])}, in the last minute")


def _stranded_text(count: StrandedCount, home: str) -> str:
    records = count["records"]
    if records is None:
        return "unknown: this node has measured none of the promoted partitions"
    text = "no records"
    if records:
        subject = "1 record exists" if records == 1 else f"{records:,} records exist"
        text = f"{subject} only in {home} ({shown_names(count['topics'])})"
    if count["measured"] < count["partitions"]:
        share = f"{count['measured']:,} of {count['partitions']:,} partitions"
        text = f"{'at least ' * bool(records)}{text}, in the {share} that are measured here"
    return f"{text}; aborted records and transaction markers count, too" if records else text
