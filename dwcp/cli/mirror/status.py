"""The table of `dwcp mirror status`."""

from collections import Counter
from collections.abc import Iterable, Iterator
from datetime import timedelta
from typing import Any, Final

from rich.table import Table

from dwcp.cli.literal import styled, visible
from dwcp.cli.output import console

RETENTION_RISK_S: Final = 6 * 3_600  # as the alert DwcpMirrorRetentionRisk
REASONS_SHOWN: Final = 3  # of one topic and cause: a broker's outage gives one for each partition
OFFSETS_SHOWN: Final = 12
GROUPS_SHOWN: Final = 20  # of those with the same reason
_COLOURS: Final = {"up": "green", "catching up": "yellow", "starting": "yellow", "paused": "yellow"}
_DELIVERY: Final = {True: "exactly once", False: "at least once", None: "unknown"}

Row = dict[str, Any]


def join_ends(answers: list[dict[str, Any]]) -> list[Row]:
    """Return one row per mirror topic: the target's, plus what only the source knows."""
    by_topic: dict[tuple[str, ...], dict[str, Row]] = {}
    for answer in answers:
        (region,) = answer["residency"]
        for row in answer["topics"]:
            by_topic.setdefault((row["from"], row["to"], row["topic"]), {})[region] = row
    rows = []
    for (source, target, _), ends in by_topic.items():
        row, at_source = ends.get(target) or ends[source], ends.get(source, {})
        names = ["retention_loss_s", *(("lag_records", "lag_s") if row["state"] == "down" else ())]
        rows.append(row | {name: at_source[name] for name in names if name in at_source})
    return rows


def show_rows(rows: list[Row]) -> None:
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


def not_synced_groups(answers: list[dict[str, Any]]) -> list[Row]:
    """Return one row for each selected group that is not synced, the worst first."""
    from streams.mirror.offset_sync.reports import joined_not_synced  # noqa: PLC0415 - a fast `--help`

    return joined_not_synced(answer.get("groups_not_synced", ()) for answer in answers)


def show_left_out(topics: Iterable[Row], groups: Iterable[Row]) -> None:
    """Name what rules select and is not mirrored or synced."""
    for row in topics:
        text = f"{row['topic']} of {row['from']} is not copied to {row['to']}: {row['reason']}"
        console.print(visible(text))
    by_reason: dict[str, list[str]] = {}
    for row in groups:
        reason = f"{row['from']} to {row['to']}: {row['state']}: {row['reason']}"
        by_reason.setdefault(reason, []).append(row["group"])
    for reason, names in by_reason.items():
        text = f"group{'s' * (len(names) > 1)} {', '.join(names[:GROUPS_SHOWN])}"
        if len(names) > GROUPS_SHOWN:
            text += f" and {len(names) - GROUPS_SHOWN:,} more (--json lists all)"
        console.print(visible(f"{text}, {reason}"))


def is_well(rows: list[Row], left_out: Iterable[Row], groups: Iterable[Row]) -> bool:
    """Tell whether something is mirrored, and nothing is at risk or unknown."""
    from streams.mirror.offset_sync.reports import needs_attention  # noqa: PLC0415 - a fast `--help`
    from streams.mirror.status.readiness import Verdict, topic_verdict  # noqa: PLC0415

    return (
        bool(rows)
        and {*map(topic_verdict, rows)} <= {Verdict.READY, Verdict.NOT_MIRRORED}
        and all(row.get("is_copy") for row in left_out)
        and not any(map(needs_attention, groups))
    )


def _lag(row: Row) -> str:
    records = "unknown" if row["lag_records"] is None else f"{row['lag_records']:,}"
    return f"{records} / {row['lag_s']:.1f} s" if row["lag_s"] else records


def _catch_up(row: Row) -> str:
    seconds = row.get("catch_up_s")
    return duration(seconds) if seconds else row.get("catch_up", "-")


def duration(seconds: float) -> str:
    """Return a time span as hours, minutes and seconds."""
    return str(timedelta(seconds=round(seconds)))


def _offsets(row: Row) -> str:
    pairs = [
        f"{number}:{'unknown' if partition['offset'] is None else partition['offset']}"
        for number, partition in row["partitions"].items()
    ]
    more = " ... (--json lists all)" * (len(pairs) > OFFSETS_SHOWN)
    return f"the source offsets {' '.join(pairs[:OFFSETS_SHOWN])}{more}"


def _notes(row: Row) -> Iterator[str]:
    affected: dict[str, list[str]] = {t: [] for t in (row["reason"], *row.get("warnings", ()))}
    shown, hidden = Counter[str](), Counter[str]()  # by cause
    for number, partition in row["partitions"].items():
        reason, cause = partition["reason"], partition.get("cause")
        if cause and not affected.get(reason):
            # Each stopped partition needs a decision of its own.
            if shown[cause] >= REASONS_SHOWN and partition.get("state") != "stopped":
                hidden[cause] += 1
                reason = ""
            shown[cause] += 1
        for text in dict.fromkeys((reason, *partition.get("warnings", ()))):
            affected.setdefault(text, []).append(number)
    for text, numbers in affected.items():
        if text:
            is_some = 0 < len(numbers) < len(row["partitions"])
            yield f"{text} (partition {', '.join(numbers)})" if is_some else text
    for cause, count in hidden.items():
        yield f"{cause}: {count:,} more partition{'s' * (count > 1)}; --json lists each one"
    if row.get("stored_age_s") is not None:
        yield f"position stored {duration(row['stored_age_s'])} ago, up to {_offsets(row)}"
    loss_s = row.get("retention_loss_s")
    if loss_s is not None and loss_s < RETENTION_RISK_S:
        yield f"retention may delete records that are not mirrored yet in {duration(loss_s)}"
