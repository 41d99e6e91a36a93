"""What `dwcp place` and `dwcp balance` read: task graphs, regions, links, nodes."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from dwcp.inputs.files import DATA_BYTES_MAX, read_bytes, read_json
from schemas.errors import ConfigError
from streams.placement.graph import BYTES_MAX, REGIONS_MAX, Links, Region, TaskGraph
from streams.placement.packing import Node
from streams.placement.readers import read_graph

INPUT_BYTES_MAX: Final = DATA_BYTES_MAX
MBIT: Final = 125_000  # bytes


def load_graph(path: str) -> TaskGraph:
    """Read a graph of any format, compressed by gzip or not; `-` is stdin.

    Raises:
        ConfigError: The file cannot be read, or is too large.
        TaskGraphError: It holds no graph that can be placed.
    """
    name = path.removesuffix(".gz")
    return read_graph(read_bytes("--input", path, INPUT_BYTES_MAX), Path(name).name)


def parse_regions(text: str) -> list[Region]:
    """Read `3`, `eu-west,us-east` or `eu-west=64,us-east=16`, with capacities.

    Raises:
        ConfigError: It is none of these.
    """
    if text.isdecimal():
        if not 0 < int(text) <= REGIONS_MAX:
            raise ConfigError("--regions", text, f"give 1 to {REGIONS_MAX}")
        return [Region(f"region-{number}") for number in range(1, int(text) + 1)]
    regions = []
    for part in text.split(","):
        name, _, capacity = part.strip().partition("=")
        try:
            regions.append(Region(name, float(capacity or 1)))
        except ValueError:
            name = ""
        if not name:
            raise ConfigError(
                "--regions", text, "write 3, or eu-west,us-east, or eu-west=64,us-east=16"
            )
    return regions


def pinned(graph: TaskGraph, pins: Sequence[str]) -> TaskGraph:
    """Pin tasks or files to regions, each as `NAME=REGION`.

    Raises:
        ConfigError: The graph has no such task or file.
    """
    wanted = dict(pin.rpartition("=")[::2] for pin in pins)
    known = {task.name for task in graph.tasks} | {file.name for file in graph.files}
    for name in wanted:
        if name not in known:
            raise ConfigError(
                "--pin", name, "write TASK=REGION or FILE=REGION, with names of the graph"
            )
    return replace(
        graph,
        tasks=[one._replace(region=wanted.get(one.name, one.region)) for one in graph.tasks],
        files=[one._replace(region=wanted.get(one.name, one.region)) for one in graph.files],
    )


def load_links(path: Path | None, mbit_s: float) -> Links:
    """Read what links carry: JSON, `{"links": [{"from", "to", "mbit_s"}]}`.

    Args:
        path: The file; None: all links are alike.
        mbit_s: Of links that the file does not name.

    Raises:
        ConfigError: The file cannot be read, or a rate is not above 0.
    """
    rates: dict[tuple[str, str], float] = {}
    for row in [] if path is None else _rows(path, "--links", "links"):
        try:
            rate = float(row["mbit_s"])
            if rates.setdefault((str(row["from"]), str(row["to"])), rate * MBIT) != rate * MBIT:
                raise ConfigError("--links", row, "this link is listed with two rates; keep one")
        except (KeyError, TypeError, ValueError, OverflowError):
            rate = 0.0
        if not 0 < rate < float("inf"):
            raise ConfigError("--links", row, 'write {"from": ..., "to": ..., "mbit_s": above 0}')
    return Links(mbit_s * MBIT, rates)


def load_nodes(path: Path) -> list[Node]:
    """Read nodes: JSON, `{"nodes": [{"name", "region", "cpus", "memory_bytes", "rack"}]}`.

    Raises:
        ConfigError: The file cannot be read, or a node is wrong.
    """
    nodes: dict[tuple[str, str], Node] = {}
    for row in _rows(path, "--nodes", "nodes"):
        try:
            node = Node(**row)
            is_good = 0 < node.cpus <= BYTES_MAX and 0 < row.get("memory_bytes", 1) <= BYTES_MAX
            is_good &= not any(isinstance(value, list | dict) for value in node)
        except TypeError:
            is_good = False
        if not is_good:
            remedy = f"its fields are {', '.join(Node._fields)}; CPUs and memory are above 0"
            raise ConfigError("--nodes", row, remedy)
        if nodes.setdefault((node.region, node.name), node) != node:
            raise ConfigError("--nodes", row, "this node is listed twice, differently; keep one")
    return list(nodes.values())


def _rows(path: Path, option: str, key: str) -> list[Any]:
    content = read_json(option, path, INPUT_BYTES_MAX)
    rows = content.get(key) if isinstance(content, dict) else None
    if not isinstance(rows, list):
        raise ConfigError(option, str(path), f'give JSON with a list "{key}"')
    return rows
