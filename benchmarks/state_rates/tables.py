"""A fleet's report for people."""

from collections.abc import Mapping, Sequence
from typing import Any

from rich.console import Console
from rich.table import Table


def show(report: Mapping[str, Any]) -> None:
    """Print the costs, the delays and the check."""
    console = Console(width=180, highlight=False)
    console.print("For a change of a known VM; the origin's nodes first.")
    costs = Table(
        *("shape", "fleet", "changes/s", "CPU, µs", "in floors", "floor, µs", "Quix, µs"),
        *("event, B", "wire, B", "zstd, B", "memory, MB"),
        box=None,
    )
    rows = [*report["rows"], *report["one_node_rows"]]
    for row in rows:
        cpu_us, floors, memory_mb = (
            " / ".join(_number(node[figure]) for node in row["nodes"].values())
            for figure in ("cpu_us", "floors", "memory_mb")
        )
        others = ("floor_cpu_us", "quix_cpu_us", "event_bytes", "wire_bytes", "zstd_bytes")
        costs.add_row(
            *(row["name"], _number(row["fleet"]), _number(row["changes_per_s"]), cpu_us, floors),
            *(_number(row.get(figure)) for figure in others),
            memory_mb,
        )
    console.print(costs, "")
    for row in report["delays"]:
        visible, merged = ("{p50} / {p99} ms".format(**row[k]) for k in ("visible_ms", "merged_ms"))
        console.print(
            f"{row['release'] or 'this tree'}, {row['fleet']:,} VMs, p50 / p99: "
            f"visible in the peer after {visible}, in its merged topic after {merged}"
        )
    for table in filter(None, (report["steady"], report["writers"])):
        console.print("", _table(table))
    for table in filter(None, (report["table_costs"], report["table_loads"])):
        console.print("", _table([{k: v for k, v in r.items() if k != "wrong"} for r in table]))
        rows += table
    console.print()
    wrong = [f"{r['name']}, {r['fleet']:,}: {r['wrong']}" for r in rows if r["wrong"]]
    checks = report["everyday_checks"]
    wrong += [f"{c['partitions']} partitions: {c['wrong']}" for c in checks if c["wrong"]]
    for text in wrong:
        console.print(f"WRONG entities after {text}", markup=False)
    if (rows or checks) and not wrong:
        console.print("Both regions and their outputs hold what was written.")


def _table(rows: Sequence[Mapping[str, Any]]) -> Table:
    table = Table(*(name.replace("_", " ") for name in rows[0]), box=None)
    for row in rows:
        table.add_row(*(cell if isinstance(cell, str) else _number(cell) for cell in row.values()))
    return table


def _number(value: float | None) -> str:
    return "-" if value is None else f"{value:,}"
