"""`make bench-link`: our data streams beside raw sockets, asyncio and iperf3."""

from typing import Any

import click
from rich.console import Console
from rich.table import Table

from benchmarks.link import bench as engine
from benchmarks.link.scenarios import SCENARIOS
from dwcp.cli.output import console, emit_json, json_option

_TABLE_WIDTH = 116  # also where there is no terminal


@click.command(
    epilog="""\b
Examples:
  make bench-link ARGS="--quick --json"
  make bench-link ARGS="--scenario loopback --repeat 5"
  make bench-link ARGS="--scenario 300m-120ms-0.05%-bbr --rival raw"
"""
)
@click.option(
    "--scenario",
    "names",
    multiple=True,
    help="A path of --list, all, or one like 300m-120ms-0.05%-bbr.",
)
@click.option(
    "--rival", "rivals", multiple=True, help="How its name and its streams begin: raw, dwcp 16."
)
@click.option("--seconds", default=5.0, show_default=True, type=click.FloatRange(min=0.5))
@click.option("--repeat", default=1, show_default=True, type=click.IntRange(1, 100))
@click.option("--quick", is_flag=True, help="Two seconds each, a small emulated path.")
@click.option("--list", "is_list", is_flag=True, help="Name the paths and end.")
@json_option
def main(  # noqa: PLR0913 - one a command-line option
    names: tuple[str, ...],
    rivals: tuple[str, ...],
    seconds: float,
    repeat: int,
    *,
    quick: bool,
    is_list: bool,
    as_json: bool,
) -> None:
    """Measure our data streams beside raw sockets, asyncio and iperf3, on the same path.

    Without --scenario: loopback and one emulated path, which needs root; where the emulator does
    not work, a TCP proxy serves instead, and it says so.
    """
    if is_list:
        known = [scenario.name for scenario in SCENARIOS]
        if as_json:
            emit_json({"scenarios": known})
        console.print("\n".join(known))
        return
    scenarios, left_out = engine.chosen_scenarios(names, is_quick=quick)
    if left_out:
        console.print(left_out, style="yellow")
    found = engine.run_bench(scenarios, 2.0 if quick else seconds, repeat, _tell, rivals)
    _show_rows(found["rows"])
    if as_json:
        emit_json(found | {"left_out": left_out})


def _tell(text: str) -> None:
    console.print(text, style="dim")


def _show_rows(rows: list[dict[str, Any]]) -> None:
    wide = Console(stderr=True, width=max(console.width, _TABLE_WIDTH))
    for name in dict.fromkeys(row["name"] for row in rows):
        wide.print(_bench_table(name, [row for row in rows if row["name"] == name]))


def _bench_table(name: str, rows: list[dict[str, Any]]) -> Table:
    table = Table(title=name, title_justify="left", box=None)
    is_repeated = any(row["goodput_min"] != row["goodput_max"] for row in rows)
    columns = ["", "streams", "Mbit/s", *(["least", "most"] if is_repeated else [])]
    for column in (*columns, "of link", "of raw", "CPU s/GB", "sent again", "too slow"):
        table.add_column(column, justify="right" if column else "left", no_wrap=True)
    for row in rows:
        spread = [f"{row['goodput_min']:,.1f}", f"{row['goodput_max']:,.1f}"]
        table.add_row(
            row["rival"],
            f"{row['streams']}{' found' if row['finds_streams'] else ''}",
            f"{row['goodput_mbit_s']:,.1f}",
            *(spread if is_repeated else []),
            "-" if row["of_link"] is None else f"{row['of_link']:.1%}",
            "-" if row["of_raw"] is None else f"{row['of_raw']:.1%}",
            f"{row['cpu_s_per_gb']:.2f}",
            f"{row['retransmit_ratio']:.2%}",
            f"{row['too_slow_packets']:,}",
        )
    return table


if __name__ == "__main__":
    main()
