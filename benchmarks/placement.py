"""How many bytes cross the WAN, if tasks are placed by DWCP and in the ways a user has otherwise?

    python -m benchmarks.placement [--only workflows,meshes,links,load] [--data FOLDER] [--json]

workflows: every executed workflow of the data, in 3 and 5 regions. Each file counts once for each
    further region that needs it. Rivals: round-robin and blocks of equal work, both in the order of
    the input, and one plain call of PyMetis and of Mt-KaHyPar with their defaults.
meshes: the cut of known graphs beside Mt-KaHyPar's slowest preset and, where the Graph Partitioning
    Archive has one, the best cut that anybody found; and how long 100,000 tasks take.
links: five regions whose links differ up to eleven times: seconds of transfer with and without
    giving each part to the region where it belongs.
load: one of four regions becomes three times slower: what moves, in how many rounds, and how the
    cut and the imbalance change; beside it a placement made anew.
"""

import argparse
import functools
import json
import random
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import mtkahypar
import pymetis
from rich.console import Console
from rich.table import Table

from dwcp.inputs.task_graphs import load_graph
from streams.placement.graph import DataFile, Links, Region, Task, TaskGraph
from streams.placement.limits import IMBALANCE
from streams.placement.measures import blocks, measure, round_robin
from streams.placement.planner import plan
from streams.placement.rebalance import STOP_OVERHEAD, rebalance

DATA: Final = Path("../shared/data")
LEAST_SAVED: Final = 0.40  # what ITP promises
MOST_IMBALANCE: Final = 0.05
MOST_CCR: Final = 0.10
BEST_KNOWN: Final = {("4elt.graph", 2): 137}  # with 5 % imbalance
LARGE_TASKS: Final = 100_000

Placer = Callable[[TaskGraph, Sequence[Region]], Sequence[int]]


def regions_of(count: int) -> list[Region]:
    """Name equal regions."""
    return [Region(f"region-{at}") for at in range(count)]


def _scaled(values: Sequence[float]) -> list[int]:
    scale = 1e8 / (sum(values) or 1)
    return [max(1, round(value * scale)) for value in values]


def by_pymetis(graph: TaskGraph, regions: Sequence[Region]) -> Sequence[int]:
    """Call PyMetis once on the graph of writers and readers, as its manual shows."""
    pairs: dict[tuple[int, int], int] = {}
    for file in graph.files:
        for reader in file.tasks[1:]:
            if reader != file.tasks[0]:
                for pair in ((file.tasks[0], reader), (reader, file.tasks[0])):
                    pairs[pair] = pairs.get(pair, 0) + file.size_bytes
    near: list[list[int]] = [[] for _ in graph.tasks]
    weights: list[list[int]] = [[] for _ in graph.tasks]
    for (one, other), weight in zip(pairs, _scaled(list(pairs.values())), strict=True):
        near[one].append(other)
        weights[one].append(weight)
    starts = [0]
    for others in near:
        starts.append(starts[-1] + len(others))
    adjacency = pymetis.CSRAdjacency(starts, [other for others in near for other in others])
    return pymetis.part_graph(
        len(regions),
        adjacency,
        vweights=_scaled([task.work_s for task in graph.tasks]),
        eweights=[weight for one in weights for weight in one],
    )[1]


def by_mtkahypar(graph: TaskGraph, regions: Sequence[Region], preset: str = "DEFAULT") -> list[int]:
    """Call Mt-KaHyPar once on the hypergraph of files, as its manual shows."""
    library = mtkahypar.initialize(1, print_warnings=False)
    edges = [(file.size_bytes, sorted(set(file.tasks))) for file in graph.files if file.size_bytes]
    edges = [(size, tasks) for size, tasks in edges if len(tasks) > 1]
    context = library.context_from_preset(getattr(mtkahypar.PresetType, preset))
    context.set_partitioning_parameters(len(regions), IMBALANCE, mtkahypar.Objective.KM1)
    hypergraph = library.create_hypergraph(
        context,
        len(graph.tasks),
        len(edges),
        [tasks for _, tasks in edges],
        _scaled([task.work_s for task in graph.tasks]),
        _scaled([size for size, _ in edges]),
    )
    found: list[int] = hypergraph.partition(context).get_partition()
    return found


def by_dwcp(graph: TaskGraph, regions: Sequence[Region]) -> Sequence[int]:
    """Place as `dwcp place` does."""
    return plan(graph, regions).assignment


PLACERS: Final[dict[str, Placer]] = {
    "round_robin": round_robin,
    "blocks": blocks,
    "pymetis": by_pymetis,
    "mtkahypar": by_mtkahypar,
    "dwcp": by_dwcp,
}

MESH_PLACERS: Final[dict[str, Placer]] = {
    "dwcp": by_dwcp,
    "pymetis": by_pymetis,
    "slowest": functools.partial(by_mtkahypar, preset="HIGHEST_QUALITY"),
}


def workflow_rows(data: Path) -> Iterator[dict[str, Any]]:
    """Place each workflow in every way."""
    for count in (3, 5):
        regions = regions_of(count)
        for path in sorted((data / "wfinstances-dags").glob("*.json.gz")):
            graph = load_graph(str(path))
            row: dict[str, Any] = {
                "workflow": path.name.removesuffix(".json.gz"),
                "regions": count,
                "tasks": len(graph.tasks),
            }
            for name, placer in PLACERS.items():
                started = time.process_time()
                found = placer(graph, regions)
                row[f"{name}_cpu_s"] = time.process_time() - started
                measures = measure(graph, regions, Links(), found)
                row[f"{name}_bytes"], row[f"{name}_lif"] = measures.cross_bytes, measures.lif
                row[f"{name}_ccr"] = measures.ccr
            row["ccr"] = measures.ccr
            row["saved"] = 1 - measures.cross_bytes / (row["round_robin_bytes"] or 1)
            row["hub"] = _hub(graph)
            row["heaviest"] = _heaviest(graph, count)
            yield row


def _hub(graph: TaskGraph) -> float:
    """Return the greatest share of the bytes that has to pass one task or one file.

    Data of a task that exchanges with all others, or a file that all read, has to cross.
    """
    sizes = [file.size_bytes for file in graph.files if len(set(file.tasks)) > 1]
    passing = [0] * len(graph.tasks)
    for file in graph.files:
        if len(set(file.tasks)) > 1:
            for task in set(file.tasks):
                passing[task] += file.size_bytes
    return max([*sizes, *passing], default=0) / (sum(sizes) or 1)


def _heaviest(graph: TaskGraph, region_count: int) -> float:
    """Return the longest task's part of a region's fair share; above 1 no balance is possible."""
    work_s = [task.work_s for task in graph.tasks]
    return max(work_s) * region_count / sum(work_s)


def workflow_summary(rows: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """Sum the rows up, for each way and count of regions, and count the promises kept."""
    found = []
    for count in (3, 5):
        mine = [row for row in rows if row["regions"] == count]
        usual = sum(row["round_robin_bytes"] for row in mine)
        for name in PLACERS:
            saved = [1 - row[f"{name}_bytes"] / (row["round_robin_bytes"] or 1) for row in mine]
            found.append(
                {
                    "regions": count,
                    "placed_by": name,
                    "workflows": len(mine),
                    "of_round_robin": sum(row[f"{name}_bytes"] for row in mine) / usual,
                    "saved_40": sum(one >= LEAST_SAVED for one in saved),
                    "lif_5": sum(row[f"{name}_lif"] <= MOST_IMBALANCE for row in mine),
                    "cpu_ms": 1_000 * sum(row[f"{name}_cpu_s"] for row in mine) / len(mine),
                    "ccr_10": sum(row[f"{name}_ccr"] <= MOST_CCR for row in mine),
                }
            )
    return found


def mesh_rows(data: Path) -> Iterator[dict[str, Any]]:
    """Cut known graphs, and one of 100,000 tasks."""
    paths = sorted((data / "mesh-graphs").glob("*.graph.gz"))
    for graph in (*(load_graph(str(path)) for path in paths), layered(LARGE_TASKS, seed=1)):
        for count in (2, 3) if len(graph.tasks) < LARGE_TASKS else (3,):
            regions = regions_of(count)
            row: dict[str, Any] = {"graph": graph.name, "tasks": len(graph.tasks), "regions": count}
            for name, placer in MESH_PLACERS.items():
                started = time.process_time()
                cut = placer(graph, regions)
                row[f"{name}_cpu_s"] = time.process_time() - started
                row[f"{name}_cut"] = measure(graph, regions, Links(), cut).cross_bytes
            row["best_known"] = BEST_KNOWN.get((graph.name, count))
            yield row


def layered(task_count: int, seed: int) -> TaskGraph:
    """Make a workflow: layers of 1,000 tasks, each of which reads three near ones of the last."""
    dice = random.Random(seed)
    width = 1_000
    readers: list[list[int]] = [[] for _ in range(task_count)]
    for task in range(width, task_count):
        for _ in range(3):
            readers[task - width + dice.randint(-5, 5) - 5].append(task)
    tasks = [Task(str(at), dice.uniform(1, 10)) for at in range(task_count)]
    files = [DataFile(str(at), 1, at, tuple(those)) for at, those in enumerate(readers)]
    return TaskGraph(tasks, files, f"layers of seed {seed}")


def link_rows(data: Path) -> Iterator[dict[str, Any]]:
    """Place on links of 10 to 110 Mbit/s, with the links known to the planner and not."""
    regions = regions_of(5)
    names = [region.name for region in regions]
    chosen = ("epigenomics-chameleon-hep-4seq-50k-001", "montage-chameleon-2mass-025d-001",
              "rnaseq-dirt02-001", "cycles-chameleon-1l-1c-12p-001")  # fmt: skip
    for name in chosen:
        graph = load_graph(str(data / "wfinstances-dags" / f"{name}.json.gz"))
        for seed in range(1, 4):
            dice = random.Random(seed)
            rates = {}
            for at, one in enumerate(names):
                for other in names[:at]:
                    rates[one, other] = rates[other, one] = dice.uniform(10, 110) * 125_000
            links = Links(bytes_per_s=rates)
            unaware = measure(graph, regions, links, plan(graph, regions).assignment).transfer_s
            aware = plan(graph, regions, links).measures.transfer_s
            yield {"workflow": name, "seed": seed, "plain_s": unaware, "mapped_s": aware}


def load_rows(data: Path) -> Iterator[dict[str, Any]]:
    """Let the tasks of one of four regions need three times as long, and rebalance until rest."""
    names = ("wfinstances-dags/epigenomics-chameleon-hep-4seq-50k-001.json.gz",
             "wfinstances-dags/montage-chameleon-2mass-025d-001.json.gz",
             "wfinstances-dags/1000genome-chameleon-10ch-250k-001.json.gz",
             "wfinstances-dags/rnaseq-dirt02-001.json.gz",
             "mesh-graphs/4elt.graph.gz")  # fmt: skip
    for name in names:
        graph = load_graph(str(data / name))
        first = plan(graph, regions_of(4))
        slower = [
            task._replace(work_s=task.work_s * (1 if place else 3))
            for task, place in zip(graph.tasks, first.assignment, strict=True)
        ]
        graph = replace(graph, tasks=slower)
        found = rebalance(graph, first, Links())
        row: dict[str, Any] = {
            "graph": Path(name).name.partition(".")[0],
            "lif_before": found.before.measures.lif,
            "cut_before": first.measures.cross_bytes,
            "rounds": 0,
            "most_moved": 0.0,
        }
        while found.moved:
            row["rounds"] += 1
            row["most_moved"] = max(row["most_moved"], len(found.moved) / len(graph.tasks))
            found = rebalance(graph, found.after, Links(), STOP_OVERHEAD)
        anew = plan(graph, first.regions)
        row["moved"] = _moved_share(first.assignment, found.after.assignment)
        row["lif"], row["cut"] = found.after.measures.lif, found.after.measures.cross_bytes
        row["anew_moved"] = _moved_share(first.assignment, anew.assignment)
        row["anew_cut"] = anew.measures.cross_bytes
        yield row


def _moved_share(before: Sequence[int], after: Sequence[int]) -> float:
    return sum(old != new for old, new in zip(before, after, strict=True)) / len(before)


def _table(rows: Sequence[dict[str, Any]], title: str) -> Table:
    table = Table(title=title, title_justify="left", box=None)
    for key in rows[0]:
        table.add_column(
            key.replace("_", " "), justify="left" if key == next(iter(rows[0])) else "right"
        )
    for row in rows:
        table.add_row(*(_cell(row.get(key)) for key in rows[0]))
    return table


def _cell(value: Any) -> str:
    if value is None:
        return ""
    return (
        f"{value:,.3f}"
        if isinstance(value, float)
        else f"{value:,}"
        if isinstance(value, int)
        else value
    )


PARTS: Final[dict[str, Callable[[Path], Iterator[dict[str, Any]]]]] = {
    "workflows": workflow_rows,
    "meshes": mesh_rows,
    "links": link_rows,
    "load": load_rows,
}


def main() -> None:
    """Run and report."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--only", default=",".join(PARTS), help="parts, comma-separated")
    parser.add_argument("--data", type=Path, default=DATA)
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    if not options.data.is_dir():
        sys.exit(f"there is no {options.data}: name the folder of test data with --data")
    console = Console(stderr=True, width=200, highlight=False)
    report: dict[str, Any] = {}
    for name in options.only.split(","):
        report[name] = list(PARTS[name](options.data))
        console.print(_table(report[name], name))
        if name == "workflows":
            report["summary"] = workflow_summary(report[name])
            console.print(_table(report["summary"][::-1], "summary"))
    if options.json:
        sys.stdout.write(json.dumps(report) + "\n")


if __name__ == "__main__":
    main()
