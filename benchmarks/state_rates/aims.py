"""The JSON key `aims` of `make bench-state`, which released programs may read. No table has it."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, Final

from benchmarks.state_rates.delays import CHANGES_PER_S
from benchmarks.state_rates.everyday import PACED, THIS_TREE
from benchmarks.state_rates.fleet import Shape
from benchmarks.state_rates.rivals import Rival
from benchmarks.state_rates.writers import Write
from tests.harness.releases import SIXTH

Row = dict[str, Any]

SMALL_FLEET: Final = 20_000
LARGE_FLEET: Final = 200_000
FLOORS_MAX: Final = {Shape.PUT: 4.5, Shape.JSON: 4.5, Shape.PATCH: 4.5, Shape.BATCH: 4.0}
ZSTD_GAIN_MIN: Final = {SMALL_FLEET: 8, LARGE_FLEET: 4}
EVENT_GAIN_MIN: Final = {SMALL_FLEET: 30}
ENTITY_BYTES_MAX: Final = 400
HTTP_FLOORS_MAX: Final = {Write.KEYED_PUT: 3, Write.KEYED_HEARTBEAT: 3, Write.KEYED_ADD: 4.5}
CPU_SHARE_MAX: Final = {THIS_TREE: 0.8, PACED: 0.65}  # of the last release's, at `CHANGES_PER_S`
ROW_COSTS_MAX: Final = {
    "origin_cpu_us": ("CPU at its origin", 3),
    "peer_cpu_us": ("CPU at a peer", 2),
    "wire_bytes": ("bytes on the link", 2),
}
LOAD_GROWTH_MAX: Final = 1.5  # in proportion, within the noise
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
    for row in steady:
        if row["subject"] in CPU_SHARE_MAX:
            yield _of_rate(row, steady)
    for row in writers:
        if row["subject"] == THIS_TREE:
            yield from _of_writers(row, writers)


def judge_tables(costs: Sequence[Row], loads: Sequence[Row]) -> Iterator[Row]:
    """Yield a verdict on each aim for shared tables; the first of `costs` is the native put."""
    for row in costs[1:]:
        for figure, (name, most) in ROW_COSTS_MAX.items():
            share = _ratio(row[figure], costs[0][figure])
            yield _verdict(f"a row's {name}, of a put's", row["name"], share, most=most)
    for figure, name in (("row_us", "time"), ("row_memory_bytes", "memory")) if loads[1:] else ():
        small, large = loads[0], loads[-1]
        case = f"{large['fleet']:,} rows, of {small['fleet']:,}"
        growth = _ratio(large[figure], small[figure])
        yield _verdict(f"{name} to load a row", case, growth, most=LOAD_GROWTH_MAX)


def _of_rate(row: Row, steady: Sequence[Row]) -> Row:
    rate = row["changes_per_s"]
    case = f"{rate:,} a second, {row['partitions']} partitions, {row['subject']}"
    released = _figure(steady, SIXTH, "all_nodes_cores", row, "partitions", "changes_per_s")
    share = _ratio(row["all_nodes_cores"], released)
    most = CPU_SHARE_MAX[row["subject"]] if rate == CHANGES_PER_S else 1
    return _verdict("both nodes' CPU, of 0.5.0's", case, share, most=most)


def _of_writers(row: Row, writers: Sequence[Row]) -> Iterator[Row]:
    def share(figure: str) -> float | None:
        released = _figure(writers, SIXTH, figure, row, "partitions", "write", "writers")
        return _ratio(row[figure], released)

    write = row["write"]
    case = f"{write}, {row['partitions']} partitions"
    if write == Write.RANDOM_PUT:
        yield _verdict("p50 at random moments, of 0.5.0's", case, share("p50_ms"), most=0.5)
    elif row["writers"] == 1:
        yield _verdict("one writer's p50, of 0.5.0's", case, share("p50_ms"), most=1)
    elif write in HTTP_FLOORS_MAX:
        case += f", {row['writers']} writers"
        floor_us = _figure(writers, Rival.FLOOR, "cpu_us", row, "partitions", "writers")
        floors = _ratio(row["cpu_us"], floor_us)
        yield _verdict("CPU for a write, in floors", case, floors, most=HTTP_FLOORS_MAX[write])
        if write != Write.KEYED_ADD:
            yield _verdict("writes a second, of 0.5.0's", case, share("writes_per_s"), least=2)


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
        yield _verdict("delays, of 0.5.0's", "needs the rival `release`", None, most=1)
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
