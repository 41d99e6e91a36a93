"""The JSON key `aims` of `make bench-mm2`, which released programs may read. No table has it."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from benchmarks.mm2.audit import FAULTS
from benchmarks.mm2.replicators import FLOOR, MM2, MM2_QUICK, RAW, RUN, RUN_UNFENCED, WINDOW
from benchmarks.mm2.site import Row

LINKED: Final = "DWCP"  # the linked nodes of the wide run


@dataclass(frozen=True, slots=True)
class Aim:
    """A bound on the ratio of a figure to the rival's: a lower one for rates, else an upper one."""

    part: str
    case: str
    figure: str
    replicator: str
    ratio: float
    rival: str = MM2


_SMALL_BATCHES: Final = ("default", "lz4", "single")
_DELAYS: Final = ("p50_ms", "p99_ms")
_COSTS: Final = ("idle_cores", "loaded_cores", "loaded_memory_mb")
_LEADS: Final = {("1400/s", "p50_ms", RUN): 0.8}
AIMS: Final = (
    *(Aim("shapes", shape, "cpu_s_per_gb", RUN, 0.4) for shape in _SMALL_BATCHES),
    *(Aim("shapes", shape, "cpu_s_per_gb", RUN, 1.5, FLOOR) for shape in _SMALL_BATCHES),
    *(Aim("shapes", shape, "records_per_s", RUN, 1.2) for shape in _SMALL_BATCHES),
    Aim("shapes", "default", "records_per_s", RUN, 0.8, FLOOR),
    Aim("wan", "default", "records_per_s", RUN, 1.1),
    Aim("shapes", "zstd", "cpu_s_per_gb", RUN, 0.1),
    Aim("shapes", "default", "cpu_s_per_gb", RAW, 0.8),
    *(
        Aim(part, case, figure, replicator, _LEADS.get((case, figure, replicator), 1.0))
        for part, cases, linked in (
            ("wide", ("30", "300"), LINKED),
            ("live", ("150/s", "1400/s"), WINDOW),
        )
        for case in cases
        for replicator in (RUN, linked)
        for figure in _DELAYS
    ),
    *(
        Aim("wide", "3000", figure, replicator, ratio)
        for replicator, ratios in ((LINKED, (1.0, 0.7, 0.4)), (RUN, (0.5, 0.5, 0.3)))
        for figure, ratio in zip(_COSTS, ratios, strict=True)
    ),
)


def case_of(row: Row) -> str:
    """Return what a row's replicators have in common: a rate, a partition count or a topic."""
    return f"{row['rate']}/s" if "rate" in row else str(row.get("partitions") or row["topic"])


def has_failed(row: Row) -> bool:
    """Tell whether a turn failed or its copy is wrong; who promises at least once may repeat."""
    may_repeat = row["replicator"] in (MM2, MM2_QUICK, FLOOR, RUN_UNFENCED)
    faults = [name for name in FAULTS if name != "repeated" or not may_repeat]
    return "error" in row or any(row.get(name) for name in faults)


def judge(rows: Sequence[Row]) -> list[Row]:
    """Return a verdict on each aim, from the last row of the replicator and of its rival."""
    last = {(row.get("part", "wide"), case_of(row), row["replicator"]): row for row in rows}
    return [
        _verdict(aim, ours, last.get((aim.part, aim.case, aim.rival), {}))
        for aim in AIMS
        if (ours := last.get((aim.part, aim.case, aim.replicator)))
    ]


def _verdict(aim: Aim, ours: Row, theirs: Row) -> Row:
    is_rate = aim.figure == "records_per_s"
    if ours.get("congestion_control") != theirs.get("congestion_control"):
        theirs = {}
    value, rival_value = ours.get(aim.figure), theirs.get(aim.figure)
    ratio = value / rival_value if value is not None and rival_value else None
    if has_failed(ours):
        verdict = "failed"
    elif ratio is None:
        verdict = "not measured"
    else:
        verdict = "met" if (ratio >= aim.ratio if is_rate else ratio <= aim.ratio) else "missed"
    return {
        "part": aim.part,
        "case": aim.case,
        "figure": aim.figure,
        "replicator": aim.replicator,
        "value": value,
        "rival": aim.rival,
        "rival_value": rival_value,
        "ratio": None if ratio is None else round(ratio, 3),
        "aim": f"{'>=' if is_rate else '<='} {aim.ratio}",
        "verdict": verdict,
        "is_same_run": "run" in ours and ours["run"] == theirs.get("run"),
    }
