"""What DWCP aims at with default settings, and whether a run meets it."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, Final

from benchmarks.state_rates.delays import CHANGES_PER_S
from benchmarks.state_rates.everyday import THIS_TREE
from benchmarks.state_rates.fleet import Shape
from benchmarks.state_rates.rivals import Rival
from benchmarks.state_rates.writers import Write
from tests.harness.releases import FIFTH

Row = dict[str, Any]

SMALL_FLEET: Final = 20_000
LARGE_FLEET: Final = 200_000
FLOORS_MAX: Final = {Shape.PUT: 4.5, Shape.JSON: 4.5, Shape.PATCH: 4.5, Shape.BATCH: 4.0}
ZSTD_GAIN_MIN: Final = {SMALL_FLEET: 8, LARGE_FLEET: 4}
EVENT_GAIN_MIN: Final = {SMALL_FLEET: 30}
ENTITY_BYTES_MAX: Final = 400
HTTP_FLOORS_MAX: Final = 5
REQUESTS_PER_S_MAX: Final = {0: 30, CHANGES_PER_S: 300}
LINK_MS: Final = 25  # one way
SHARE_SLACK: Final = 1.2  # about half: each of two nodes takes at most 0.6


def judge(rows: Sequence[Row], delays: Sequence[Row], lone_rows: Sequence[Row] = ()) -> list[Row]:
    """Return a verdict on each aim that concerns the run; a wrong result fails its row's aims."""
    verdicts = [
        verdict | ({"verdict": "failed"} if row["wrong"] else {})
        for row in rows
        for verdict in _of_row(row)
    ]
    for row, lone in zip(rows, lone_rows, strict=bool(lone_rows)):
        verdicts += _of_shares(row, lone)
    restart = _verdict("CPU to restart, of 4d0c8a2's", "see make bench-restart", None, most=0.33)
    return [*verdicts, _memory(rows), *_of_delays(delays), restart]


def judge_everyday(steady: Sequence[Row], writers: Sequence[Row]) -> Iterator[Row]:
    """Yield a verdict on each aim for changes that come one by one."""
    for row in (row for row in steady if row["subject"] == THIS_TREE):
        yield from _of_rate(row, steady)
    for row in (row for row in writers if row["subject"] == THIS_TREE):
        case = f"{row['write']}, {row['partitions']} partitions"
        if row["writers"] == 1:
            released = _figure(writers, FIFTH, "p50_ms", row, "partitions", "write", "writers")
            share = _ratio(row["p50_ms"], released)
            yield _verdict("one HTTP writer's p50, of 0.4.0's", case, share, most=0.5)
        elif row["write"] != Write.PUT:
            floors = _ratio(row["cpu_us"], _figure(writers, Rival.FLOOR, "cpu_us", row, "writers"))
            name = f"CPU for a write with {row['writers']} writers, in floors"
            yield _verdict(name, case, floors, most=HTTP_FLOORS_MAX)


def _of_rate(row: Row, steady: Sequence[Row]) -> Iterator[Row]:
    def released(figure: str) -> float | None:
        return _figure(steady, FIFTH, figure, row, "partitions", "changes_per_s")

    rate = row["changes_per_s"]
    case = f"{rate:,} a second, {row['partitions']} partitions"
    if most := REQUESTS_PER_S_MAX.get(rate):
        yield _verdict("both nodes' requests a second", case, row["requests_per_s"], most=most)
    if rate < CHANGES_PER_S:
        share = _ratio(row["cores"], released("cores"))
        yield _verdict("a node's CPU, of 0.4.0's", case, share, most=0.33)
    elif rate == CHANGES_PER_S:
        share = _ratio(row["cores"], _figure(steady, Rival.QUIX, "cores", row, "changes_per_s"))
        yield _verdict("a node's CPU, of Quix Streams'", case, share, most=1.5)
        for place in ("visible", "merged"):
            ours_ms, theirs_ms = row[f"{place}_p50_ms"], released(f"{place}_p50_ms")
            share = _ratio(ours_ms - LINK_MS, theirs_ms and theirs_ms - LINK_MS)
            name = f"p50 until {place}, beyond the link's, of 0.4.0's"
            yield _verdict(name, case, share, most=0.5)


def _figure(rows: Sequence[Row], subject: str, figure: str, like: Row, *keys: str) -> float | None:
    """Return a figure of another subject's row that has the same keys."""
    alike = (row for row in rows if all(row[key] == like[key] for key in keys))
    return next((row[figure] for row in alike if row["subject"] == subject), None)


def _ratio(ours: float, theirs: float | None) -> float | None:
    return ours / theirs if theirs else None


def _of_row(row: Row) -> Iterator[Row]:
    case, wire_bytes = f"{row['name']}, {row['fleet']:,}", row["wire_bytes"]
    cpu_us = max(_by_region(row, "cpu_us").values())
    floors = cpu_us / row["floor_cpu_us"] if "floor_cpu_us" in row else None
    yield _verdict("the busier region's CPU, in floors", case, floors, most=FLOORS_MAX[row["name"]])
    if row["name"] == Shape.PATCH:  # it is a delta already
        return
    if least := ZSTD_GAIN_MIN.get(row["fleet"]):
        gain = row["zstd_bytes"] / wire_bytes if "zstd_bytes" in row else None
        yield _verdict("zstd batches ÷ wire bytes", case, gain, least=least)
    if least := EVENT_GAIN_MIN.get(row["fleet"]):
        yield _verdict("event ÷ wire bytes", case, row["event_bytes"] / wire_bytes, least=least)


def _by_region(row: Row, figure: str) -> dict[str, float]:
    sums: defaultdict[str, float] = defaultdict(float)
    for node, figures in row["nodes"].items():
        sums[node.rpartition("-")[0]] += figures[figure]
    return sums


def _of_shares(row: Row, lone: Row) -> Iterator[Row]:
    """Compare the busiest of several nodes in a region with one that has it all."""

    def grown_mb(of: Row) -> float:
        return float(max(n["memory_mb"] - n["idle_memory_mb"] for n in of["nodes"].values()))

    case = f"{row['name']}, {row['fleet']:,}"
    most = round(SHARE_SLACK * len(lone["nodes"]) / len(row["nodes"]), 2)
    for name, part, whole in (
        ("CPU", row["node_cpu_us"], lone["node_cpu_us"]),
        ("memory above idle", grown_mb(row), grown_mb(lone)),
    ):
        share = part / whole if whole > 0 else None
        yield _verdict(f"a node's {name}, of a lone node's", case, share, most=most)


def _memory(rows: Sequence[Row]) -> Row:
    """Compare two fleets, so that what a node needs anyway is left out."""
    name = "bytes of memory for an entity, beyond its text"
    alike = sorted((r for r in rows if r["name"] == rows[0]["name"]), key=lambda r: r["fleet"])
    if len(alike) <= 1:
        return _verdict(name, "needs two fleets", None, most=ENTITY_BYTES_MAX)
    small, large = alike[0], alike[-1]
    small_mb, large_mb = _by_region(small, "memory_mb"), _by_region(large, "memory_mb")
    growth_mb = max(large_mb[region] - small_mb[region] for region in large_mb)
    entity_bytes = 1e6 * growth_mb / (large["fleet"] - small["fleet"])
    case = f"{large['name']}, from {small['fleet']:,} to {large['fleet']:,}"
    return _verdict(name, case, entity_bytes - large["document_bytes"], most=ENTITY_BYTES_MAX)


def _of_delays(delays: Sequence[Row]) -> Iterator[Row]:
    ours = next((row for row in delays if not row["release"]), None)
    released = next((row for row in delays if row["release"]), None)
    if ours is None or released is None:
        yield _verdict("delays, of 0.4.0's", "needs the rival `release`", None, most=1)
        return
    for figure, name in (("visible_ms", "visible in the peer"), ("merged_ms", "in its topic")):
        for percentile, delay_ms in ours[figure].items():
            case = f"{percentile}, {ours['fleet']:,}, beside {released['release']}"
            yield _verdict(f"ms until {name}", case, delay_ms, most=released[figure][percentile])


def _verdict(
    name: str, case: str, value: float | None, *, least: float = 0, most: float = 0
) -> Row:
    if value is None:
        verdict = "not measured"
    else:
        verdict = "met" if (value >= least if least else value <= most) else "missed"
    return {
        "name": name,
        "case": case,
        "value": None if value is None else round(value, 2),
        "aim": f">= {least:g}" if least else f"<= {most:g}",
        "verdict": verdict,
    }
