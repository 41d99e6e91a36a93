"""The table of `dwcp mirror status`."""

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Any, Final

from rich.table import Table

from dwcp.cli.literal import styled, visible
from dwcp.cli.output import console
from schemas.wording import counted, duration, plural, shown_names
from streams.mirror.model.group_rows import UnsyncedGroup
from streams.mirror.model.readiness_rows import Verdict
from streams.mirror.model.topic_rows import LeftOutTopic, TopicRow

RETENTION_RISK_S: Final = 6 * 3_600  # as the alert DwcpMirrorRetentionRisk
REASONS_SHOWN: Final = 3  # of one topic and cause: a broker's outage gives one for each partition
OFFSETS_SHOWN: Final = 12
GROUPS_SHOWN: Final = 20  # of those with the same reason
_COLOURS: Final = {"up": "green", "catching up": "yellow", "starting": "yellow", "paused": "yellow"}
_DELIVERY: Final = {True: "exactly once", False: "at least once", None: "unknown"}


def join_ends(answers: list[dict[str, Any]]) -> list[TopicRow]:
    """Return one row per mirror topic: the target's, plus what only the source knows."""
    by_topic: dict[tuple[str, ...], dict[str, TopicRow]] = {}
    for answer in answers:
        (region,) = answer["residency"]
        for row in answer["topics"]:
            by_topic.setdefault((row["from"], row["to"], row["topic"]), {})[region] = row
    rows = []
    for (source, target, _), ends in by_topic.items():
        row = ends.get(target) or ends[source]
        at_source = ends.get(source, row)
        row["retention_loss_s"] = at_source["retention_loss_s"]
        if row["state"] == "down":
            row["lag_records"] = at_source["lag_records"]
            row["lag_s"] = at_source["lag_s"]
        rows.append(row)
    return rows


def show_rows(rows: list[TopicRow]) -> None:
    """Print the table, then every cause and warning."""
    has_modes = any(row.get("transactions") is False for row in rows)
    table = Table("state", "topic", "from", "to", *["delivery"] * has_modes, box=None)
    for name in ("lag", "catch-up", "records since restart"):
        table.add_column(name, justify="right")
    for row in sorted(rows, key=lambda row: (row["state"] == "up", row["topic"])):
        state = styled(row["state"], _COLOURS.get(row["state"], "red"))
        numbers = (_lag(row), _catch_up(row), f"{row['records']:,}")
        mode = [_DELIVERY[row.get("transactions")]] if has_modes else []
        table.add_row(state, row["topic"], row["from"], row["to"], *mode, *numbers)
    console.print(table)
    counts = Counter(row["topic"] for row in rows)
    for row in rows:
        way = f", {row['from']} to {row['to']}" if counts[row["topic"]] > 1 else ""
        for note in _notes(row):
            console.print(f"{row['topic']}{way}: {note}")


def not_synced_groups(answers: list[dict[str, Any]]) -> list[UnsyncedGroup]:
    """Return one row for each selected group that is not synced, the worst first."""
    from streams.mirror.offset_sync.reports import joined_not_synced  # noqa: PLC0415 - a fast `--help`

    return joined_not_synced(answer["groups_not_synced"] for answer in answers)


def show_left_out(topics: Iterable[LeftOutTopic], groups: Iterable[UnsyncedGroup]) -> None:
    """Name what rules select and is not mirrored or synced."""
    for row in topics:
        text = f"{row['topic']} of {row['from']} is not copied to {row['to']}: {row['reason']}"
        console.print(visible(text))
    by_reason: dict[str, list[str]] = {}
    for group in groups:
        reason = f"{group['from']} to {group['to']}: {group['state']}: {group['reason']}"
        by_reason.setdefault(reason, []).append(group["group"])
    for reason, names in by_reason.items():
        text = f"{plural(len(names), 'group')} {shown_names(names, GROUPS_SHOWN)}"
        if len(names) > GROUPS_SHOWN:
            text += " (--json lists all)"
        console.print(visible(f"{text}, {reason}"))


def is_well(
    rows: list[TopicRow], left_out: Iterable[LeftOutTopic], groups: Iterable[UnsyncedGroup]
) -> bool:
    """Tell whether something is mirrored, and nothing is at risk or unknown."""
    from streams.mirror.offset_sync.reports import needs_attention  # noqa: PLC0415 - a fast `--help`
    from streams.mirror.status.topic_readiness import topic_verdict  # noqa: PLC0415

    return (
        bool(rows)
        and {*map(topic_verdict, rows)} <= {Verdict.READY, Verdict.NOT_MIRRORED}
        and all(row["is_copy"] for row in left_out)
        and not any(map(needs_attention, groups))
    )


def _lag(row: TopicRow) -> str:
    records = "unknown" if row["lag_records"] is None else f"{row['lag_records']:,}"
    return f"{records} / {row['lag_s']:.1f} s" if row["lag_s"] else records


def _catch_up(row: TopicRow) -> str:
    seconds = row["catch_up_s"]
    return duration(seconds) if seconds else row["catch_up"]


def _offsets(row: TopicRow) -> str:
    pairs = [
        f"{number}:{'unknown' if partition['offset'] is None else partition['offset']}"
        for number, partition in row["partitions"].items()
    ]
    more = " ... (--json lists all)" * (len(pairs) > OFFSETS_SHOWN)
    return f"the source offsets {' '.join(pairs[:OFFSETS_SHOWN])}{more}"


def _notes(row: TopicRow) -> Iterator[str]:
    affected: dict[str, list[str]] = {t: [] for t in (row["reason"], *row["warnings"])}
    shown, hidden = Counter[str](), Counter[str]()  # by cause
    for number, partition in row["partitions"].items():
        reason, cause = partition["reason"], partition["cause"]
        if cause and not affected.get(reason):
            # Each stopped partition needs a decision of its own.
            if shown[cause] >= REASONS_SHOWN and partition["state"] != "stopped":
                hidden[cause] += 1
                reason = ""
            shown[cause] += 1
        for text in dict.fromkeys((reason, *partition["warnings"])):
            affected.setdefault(text, []).append(number)
    for text, numbers in affected.items():
        if text:
            is_some = 0 < len(numbers) < len(row["partitions"])
            yield f"{text} (partition {', '.join(numbers)})" if is_some else text
    for cause, count in hidden.items():
        yield f"{cause}: {counted(count, 'more partition')}; --json lists each one"
    if row["stored_age_s"] is not None:
        yield f"position stored {duration(row['stored_age_s'])} ago, up to {_offsets(row)}"
    loss_s = row["retention_loss_s"]
    if loss_s is not None and loss_s < RETENTION_RISK_S:
        yield f"retention may delete records that are not mirrored yet in {duration(loss_s)}"
