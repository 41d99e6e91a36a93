"""`dwcp place`: in which region each task should run."""

import contextlib
import time
from collections import Counter
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from rich.table import Table

from dwcp.cli.output import console, emit_json, json_option, progress_console, protect_inputs
from schemas.errors import TaskGraphError

if TYPE_CHECKING:
    from streams.placement.graph import Links, Region, TaskGraph
    from streams.placement.packing import Node
    from streams.placement.planner import Plan


@click.command(
    epilog="""\b
Examples:
  dwcp place --input workflow.json --regions 3
  dwcp place --input tasks.txt --regions eu-west=64,us-east=16 --pin db=eu-west
  dwcp place --input workflow.json.gz --regions 3 --out cut.svg --json
  dwcp place --input services.json --regions eu,us --nodes hosts.json --split-cycles

\b
Figures of --json:
  cross_bytes              each file's size, once for each further region that needs it
  round_robin_cross_bytes  the same for round-robin, which keeps only the pins
  blocks_cross_bytes       the same for blocks of equal work, in the input's order
  whole_cycles_cost_bytes  what --split-cycles would save
  transfer_s               the sum over all links of bytes / rate
  ccr                      transfer_s / total work
  lif                      the busiest region's time / the mean - 1
  utilisation              an upper bound of the share of capacity that is in use
"""
)
@click.option(
    "--input",
    "path",
    required=True,
    help="Task graph: JSON, Avro, WfFormat, METIS or an edge list; - for stdin.",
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
@click.option(
    "--split-cycles",
    is_flag=True,
    help="Tasks that wait for each other may run in different regions.",
)
@click.option("--out", type=click.Path(path_type=Path), help="Draw the placement to this SVG file.")
@json_option
def place(path: str, regions: str, pins: tuple[str, ...], *, as_json: bool, **options: Any) -> None:
    """Place a graph of tasks in regions, so that few bytes cross the WAN."""
    from dwcp.inputs import task_graphs as inputs  # noqa: PLC0415 - `dwcp --help` stays fast
    from dwcp.plots.placement import draw_placement  # noqa: PLC0415
    from streams.placement.limits import items_of  # noqa: PLC0415
    from streams.placement.measures import blocks, measure, round_robin  # noqa: PLC0415
    from streams.placement.memory import NodePlan, plan_on_nodes  # noqa: PLC0415
    from streams.placement.planner import plan  # noqa: PLC0415

    protect_inputs("--out", options["out"], path, options["links_path"], options["nodes_path"])
    chosen = inputs.parse_regions(regions)
    rates = inputs.load_links(options["links_path"], options["mbit_s"])
    graph = inputs.pinned(inputs.load_graph(path), pins)
    if options["split_cycles"]:
        graph = replace(graph, split_cycles=True)
    nodes = None if options["nodes_path"] is None else inputs.load_nodes(options["nodes_path"])
    warnings = _warn_of_unknown_regions(chosen, rates, nodes or [])

    def placed(tasks: "TaskGraph") -> NodePlan:
        if nodes is None:
            return NodePlan(plan(tasks, chosen, rates), [])
        return plan_on_nodes(tasks, chosen, rates, nodes)

    started = time.perf_counter()
    found, on_nodes, memory_warnings = placed(graph)
    seconds = time.perf_counter() - started
    usual = measure(graph, chosen, rates, round_robin(graph, chosen)).cross_bytes
    _show(graph, found, usual, seconds)
    report = _report(graph, found, usual, seconds)
    report["blocks_cross_bytes"] = measure(graph, chosen, rates, blocks(graph, chosen)).cross_bytes
    report["warnings"] = [*warnings, *memory_warnings]
    _warn(*memory_warnings)
    split = found
    if found.measures.cross_bytes and len(items_of(graph, chosen).work_s) < len(graph.tasks):
        with contextlib.suppress(TaskGraphError):  # a tight packing may not be found again
            other = placed(replace(graph, split_cycles=True))
            if memory_warnings or not other.warnings:
                split = other.plan
    report["whole_cycles_cost_bytes"] = _show_cost_of_cycles(found, split)
    if on_nodes:
        report["nodes"] = dict(zip(report["assignment"], on_nodes, strict=True))
        for node, count in sorted(Counter(on_nodes).items()):
            console.print(f"node {node}: {count:,} tasks")
    if options["out"] is not None:
        options["out"].write_text(draw_placement(graph, found, usual))
        console.print(f"drawn: {options['out']}")
    if as_json:
        emit_json(report)


def _warn_of_unknown_regions(
    regions: "list[Region]", links: "Links", nodes: "list[Node]"
) -> list[str]:
    """Only warn, because one file may describe more regions than a graph is given."""
    from streams.placement.graph import unknown_regions  # noqa: PLC0415

    names = [region.name for region in regions]
    link_ends = (end for link in links.bytes_per_s for end in link)
    warnings = unknown_regions("--links", link_ends, names)
    warnings += unknown_regions("--nodes", (node.region for node in nodes), names)
    _warn(*warnings)
    return warnings


def _warn(*warnings: str) -> None:
    for warning in warnings:
        progress_console.print(f"warning: {warning}")


def _show_cost_of_cycles(whole: "Plan", split: "Plan") -> int:
    from dwcp.demo.view import human_bytes  # noqa: PLC0415

    cost_bytes = max(0, whole.measures.cross_bytes - split.measures.cross_bytes)
    if cost_bytes:
        console.print(
            f"Keeping cycles whole costs {human_bytes(cost_bytes)}: "
            f"with --split-cycles, {human_bytes(split.measures.cross_bytes)} cross."
        )
    return cost_bytes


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
