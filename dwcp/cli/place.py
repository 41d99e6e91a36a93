"""`dwcp place`: in which region each task should run."""

import time
from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from rich.table import Table

from dwcp.cli.output import console, emit_json, json_option, protect_inputs

if TYPE_CHECKING:
    from streams.placement.graph import TaskGraph
    from streams.placement.planner import Plan


@click.command(
    epilog="""\b
Examples:
  dwcp place --input workflow.json --regions 3
  dwcp place --input tasks.txt --regions eu-west=64,us-east=16 --pin db=eu-west
  dwcp place --input workflow.json.gz --regions 3 --out cut.svg --json
"""
)
@click.option(
    "--input",
    "path",
    required=True,
    help="Task graph: JSON, Avro, METIS or an edge list; - for stdin.",
)
@click.option(
    "--regions", required=True, help="A count, names, or names with capacities: a=64,b=16."
)
@click.option("--pin", "pins", multiple=True, help="TASK=REGION or FILE=REGION; may be repeated.")
@click.option(
    "--links",
    "links_path",
    type=click.Path(path_type=Path),
    help='JSON file of link rates: {"links": [{"from", "to", "mbit_s"}]}.',
)
@click.option(
    "--mbit-s",
    type=click.FloatRange(min=0, min_open=True),
    default=1_000.0,
    show_default=True,
    help="Rate of all other links.",
)
@click.option(
    "--nodes",
    "nodes_path",
    type=click.Path(path_type=Path),
    help='JSON file of nodes to place tasks on: {"nodes": '
    '[{"name", "region", "cpus", "memory_bytes", "rack"}]}.',
)
@click.option("--out", type=click.Path(path_type=Path), help="Draw the placement to this SVG file.")
@json_option
def place(path: str, regions: str, pins: tuple[str, ...], *, as_json: bool, **options: Any) -> None:
    """Place a graph of tasks in regions, so that few bytes cross the WAN."""
    from dwcp.inputs import task_graphs as inputs  # noqa: PLC0415 - `dwcp --help` stays fast
    from dwcp.plots.placement import draw_placement  # noqa: PLC0415
    from streams.placement.measures import measure, round_robin  # noqa: PLC0415
    from streams.placement.nodes import place_on_nodes  # noqa: PLC0415
    from streams.placement.planner import plan  # noqa: PLC0415

    protect_inputs("--out", options["out"], path, options["links_path"], options["nodes_path"])
    chosen = inputs.parse_regions(regions)
    rates = inputs.load_links(options["links_path"], options["mbit_s"])
    graph = inputs.pinned(inputs.load_graph(path), pins)
    started = time.perf_counter()
    found = plan(graph, chosen, rates)
    seconds = time.perf_counter() - started
    usual = measure(graph, chosen, rates, round_robin(graph, chosen)).cross_bytes
    _show(graph, found, usual, seconds)
    report = _report(graph, found, usual, seconds)
    if options["nodes_path"] is not None:
        on_nodes = place_on_nodes(graph, found, inputs.load_nodes(options["nodes_path"]))
        report["nodes"] = dict(zip(report["assignment"], on_nodes, strict=True))
        for node, count in sorted(Counter(on_nodes).items()):
            console.print(f"node {node}: {count:,} tasks")
    if options["out"] is not None:
        options["out"].write_text(draw_placement(graph, found, usual))
        console.print(f"drawn: {options['out']}")
    if as_json:
        emit_json(report)


def _report(graph: "TaskGraph", found: "Plan", usual: int, seconds: float) -> dict[str, Any]:
    names = [region.name for region in found.regions]
    measures = found.measures
    return {
        "assignment": {
            task.name: names[place]
            for task, place in zip(graph.tasks, found.assignment, strict=True)
        },
        "cross_bytes": measures.cross_bytes,
        "round_robin_cross_bytes": usual,
        "ccr": measures.ccr,
        "lif": measures.lif,
        "utilisation": measures.utilisation,
        "transfer_s": measures.transfer_s,
        "links": [
            {"from": names[a], "to": names[b], "bytes": size}
            for (a, b), size in sorted(measures.link_bytes.items())
        ],
        "seconds": seconds,
    }


def _show(graph: "TaskGraph", found: "Plan", usual: int, seconds: float) -> None:
    from dwcp.demo.view import human_bytes  # noqa: PLC0415

    measures = found.measures
    sent = measures.link_bytes.items()
    table = Table(box=None)
    table.add_column("region")
    for column in ("tasks", "work", "busy", "received", "sent"):
        table.add_column(column, justify="right")
    for number, region in enumerate(found.regions):
        load_s = measures.loads_s[number]
        table.add_row(
            region.name,
            f"{found.assignment.count(number):,}",
            f"{load_s * region.capacity:,.0f} s",
            f"{load_s:,.0f} s",
            human_bytes(sum(size for (_, to), size in sent if to == number)),
            human_bytes(sum(size for (at, _), size in sent if at == number)),
        )
    console.print(table)
    console.print(
        f"{len(graph.tasks):,} tasks placed in {seconds:.2f} s. "
        f"{human_bytes(measures.cross_bytes)} cross the WAN; round-robin: {human_bytes(usual)}.\n"
        f"Communication to computation {measures.ccr:.3f}, load imbalance {measures.lif:.1%}, "
        f"expected utilisation at most {measures.utilisation:.0%}."
    )
