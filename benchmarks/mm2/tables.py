"""Rows as Markdown."""

import statistics
from collections.abc import Iterable, Sequence
from typing import Final

from benchmarks.mm2.aims import case_of
from benchmarks.mm2.audit import FAULTS
from benchmarks.mm2.replicators import MM2
from benchmarks.mm2.site import Row

_COPY: Final = ("records_per_s", "cpu_s_per_gb", "memory_mb")
FIGURES: Final = {
    "shapes": (*_COPY, "stored_percent", "p99_ms", "batch_bytes", "seconds", "compiler_cores"),
    "wan": (*_COPY, "wire_bytes_per_event", "batch_bytes", "seconds", "compiler_cores"),
    "copy": _COPY,
    "backlog": ("since_start_s", "since_topic_s"),
    "thin": ("useful_percent", "quiet_p50_s", "quiet_max_s"),
    "live": ("p50_ms", "p99_ms", "wire_bytes_per_event", "cpu_s_per_1000"),
}
_WITH_RATIO: Final = (*_COPY, "p50_ms", "p99_ms")


def table(rows: Sequence[Row]) -> list[str]:
    """Return a table for each part: the median of equal rows, their range, and the ratio to MM2."""
    lines = []
    for part, figures in FIGURES.items():
        names = (*figures, "others_cores")
        turns: dict[tuple[str, str], list[Row]] = {}
        for row in (row for row in rows if row.get("part") == part):
            case = ", ".join(filter(None, (case_of(row), row.get("congestion_control"))))
            turns.setdefault((case, row["replicator"]), []).append(row)
        body = []
        for (case, replicator), same in sorted(turns.items()):
            rivals = [] if replicator == MM2 else turns.get((case, MM2), [])
            cells = [_cell(name, same, rivals) for name in names]
            body.append([case, replicator, len(same), *cells, _outcome(same)])
        lines += _markdown([part, "replicator", "n", *names, "copy"], body)
    return lines


def wide_table(rows: Sequence[Row]) -> list[str]:
    """Return a table with a column for each turn of the wide run."""
    turns = [row for row in rows if "partitions" in row]
    names = dict.fromkeys(
        name for row in turns for name in row if name not in ("replicator", "run")
    )
    body = [[name, *(row.get(name) for row in turns)] for name in names]
    return _markdown(["replicator", *(row["replicator"] for row in turns)], body)


def _markdown(head: Iterable[str], body: Sequence[Iterable[object]]) -> list[str]:
    """Return the lines of a table after an empty one; none if it has no body."""
    names = [*head]
    lines = [
        f"| {' | '.join('' if cell is None else str(cell) for cell in cells)} |"
        for cells in (names, *body)
    ]
    return ["", lines[0], "|" + "---|" * len(names), *lines[1:]] if body else []


def _cell(name: str, rows: Sequence[Row], rivals: Sequence[Row]) -> str:
    values, rival_values = ([row[name] for row in some if name in row] for some in (rows, rivals))
    if not values:
        return ""
    median, least, most = statistics.median(values), min(values), max(values)
    text = f"{median:,.10g}" + ("" if least == most else f" ({least:,}-{most:,})")
    if name in _WITH_RATIO and rival_values and (rival := statistics.median(rival_values)):
        text += f" = {median / rival:.2f}x"
    return text


def _outcome(rows: Sequence[Row]) -> str:
    remarks = [f"failed: {row['error'].splitlines()[0]}" for row in rows if "error" in row]
    remarks += [f"{row[name]:,} {name}" for row in rows for name in FAULTS if row.get(name)]
    if remarks or not all("records" in row for row in rows):
        return "; ".join(remarks)
    is_transactional = all(row["transactional"] == row["records"] for row in rows)
    return "equal, in transactions" if is_transactional else "equal"
