"""Task graphs: tasks, the files they exchange, and the regions they can run in."""

import functools
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from schemas.errors import TaskGraphError

DEFAULT_BYTES_PER_S: Final = 125_000_000.0  # 1 Gbit/s
TASKS_MAX: Final = 1_000_000
REGIONS_MAX: Final = 64
BYTES_MAX: Final = (1 << 63) - 1  # an Avro long


class Task(NamedTuple):
    """One task.

    Attributes:
        name: Unique in its graph.
        work_s: Seconds that one core needs for it.
        memory_bytes: What it needs while it runs; only `--nodes` looks at it.
        state_bytes: What has to be copied when the task moves to another region.
        region: The only region it may run in; None: any.
    """

    name: str
    work_s: float = 1.0
    memory_bytes: int = 0
    state_bytes: int = 0
    region: str | None = None


class DataFile(NamedTuple):
    """Data that tasks share: a file, or what a stream carries in one run.

    Attributes:
        name: What people call it.
        size_bytes: What has to be copied to each further region that needs it.
        writer: Index of the task that writes it; None: no task does.
        readers: Indexes of the tasks that read it.
        region: Where it is stored and cannot leave for good; None: wherever it is written.
    """

    name: str
    size_bytes: int
    writer: int | None
    readers: tuple[int, ...]
    region: str | None = None

    @property
    def tasks(self) -> tuple[int, ...]:
        """Return all that need it, the writer first."""
        return self.readers if self.writer is None else (self.writer, *self.readers)


class Region(NamedTuple):
    """A region; `capacity` is its number of cores, or any other measure of what it can do."""

    name: str
    capacity: float = 1.0


@dataclass(frozen=True)
class TaskGraph:
    """Tasks and their files, checked: names are unique and sizes are not negative.

    Attributes:
        split_cycles: Tasks that wait for each other may run in different regions.

    Raises:
        TaskGraphError: Names the task or file that is wrong.
    """

    tasks: Sequence[Task]
    files: Sequence[DataFile]
    name: str = ""
    regions: Sequence[Region] = ()
    split_cycles: bool = False

    def __post_init__(self) -> None:
        check_task_count(len(self.tasks))
        names = set()
        for task in self.tasks:
            if task.name in names:
                raise TaskGraphError("task", task.name, "duplicate name; rename one")
            names.add(task.name)
            for what in ("work_s", "memory_bytes", "state_bytes"):
                _check_number(f"task {task.name!r}, {what}", getattr(task, what))
        for file in self.files:
            _check_number(f"file {file.name!r}, size_bytes", file.size_bytes)
        for region in self.regions:
            _check_number(f"region {region.name!r}, capacity", region.capacity)

    def part(self, tasks: Sequence[int], regions: Collection[str] = ()) -> "TaskGraph":
        """Return some of the tasks with their files; only `regions` still store any."""
        index = {task: number for number, task in enumerate(tasks)}
        files = []
        for file in self.files:
            readers = tuple(index[reader] for reader in file.readers if reader in index)
            writer = None if file.writer is None else index.get(file.writer)
            if readers or writer is not None:
                region = file.region if file.region in regions else None
                files.append(file._replace(writer=writer, readers=readers, region=region))
        return replace(self, tasks=[self.tasks[task] for task in tasks], files=files)

    @functools.cached_property
    def cycles(self) -> list[list[int]]:
        """Return the strongly connected components: tasks that wait for each other.

        A component comes after all that it reads from; most have one task.
        """
        import networkx as nx  # noqa: PLC0415 - 12 MB, and most nodes never place a graph

        digraph = nx.DiGraph()
        digraph.add_nodes_from(range(len(self.tasks)))
        for file in self.files:
            if file.writer is not None:
                digraph.add_edges_from((file.writer, reader) for reader in file.readers)
        found = [sorted(component) for component in nx.strongly_connected_components(digraph)]
        return found[::-1]  # networkx yields them against the edges

    @functools.cached_property
    def simultaneous_groups(self) -> list[list[int]]:
        """Return `cycles`, with those joined into one that neither follow nor precede another."""
        cycle_of = {task: number for number, cycle in enumerate(self.cycles) for task in cycle}
        ordered: set[int] = set()
        for file in self.files:
            joined = {cycle_of[task] for task in file.tasks}
            if file.writer is not None and len(joined) > 1:
                ordered |= joined
        unordered = [task for task, number in cycle_of.items() if number not in ordered]
        return [unordered, *(self.cycles[number] for number in sorted(ordered))]


@dataclass(frozen=True)
class Links:
    """What each link between two regions carries.

    Attributes:
        default_bytes_per_s: Of every link that is not named.
        bytes_per_s: By (from, to), names of regions.
    """

    default_bytes_per_s: float = DEFAULT_BYTES_PER_S
    bytes_per_s: Mapping[tuple[str, str], float] = field(default_factory=dict)

    @classmethod
    def measured(cls, rates: Iterable[tuple[str, str, float]]) -> "Links":
        """Take rows of from, to, bytes per second; other links are taken to carry their mean."""
        known = {(one, other): rate for one, other, rate in rates}
        mean = sum(known.values()) / len(known) if known else DEFAULT_BYTES_PER_S
        return cls(mean, known)

    def limited_to(self, limits: Iterable[tuple[str, str, float]]) -> "Links":
        """Cap single links. A limit says nothing about the others, or about the way back."""
        rates = dict(self.bytes_per_s)
        for source, target, limit in limits:
            rate = rates.get((source, target), self.default_bytes_per_s)
            rates[source, target] = min(rate, limit)
        return Links(self.default_bytes_per_s, rates)

    def seconds_per_byte(self, regions: Sequence[Region]) -> list[list[float]]:
        """Return the cost of each link by the regions' indexes."""
        return [
            [
                0.0
                if a == b
                else 1 / self.bytes_per_s.get((a.name, b.name), self.default_bytes_per_s)
                for b in regions
            ]
            for a in regions
        ]


def check_task_count(count: int) -> None:
    """Raise `TaskGraphError` for no tasks or too many; readers ask before they allocate."""
    if not 0 < count <= TASKS_MAX:
        raise TaskGraphError("tasks", count, f"a graph has 1 to {TASKS_MAX:,} tasks")


def check_regions(graph: TaskGraph, regions: Sequence[Region]) -> None:
    """Refuse regions that cannot be, and pins to a region that is not there.

    Raises:
        TaskGraphError: Names the region, task or file.
    """
    if not 0 < len(regions) <= REGIONS_MAX:
        raise TaskGraphError("regions", len(regions), f"give 1 to {REGIONS_MAX}")
    names = {region.name for region in regions}
    if len(names) < len(regions):
        raise TaskGraphError("regions", [one.name for one in regions], "name each region once")
    for region in regions:
        if not 0 < region.capacity < float("inf"):
            remedy = "a region that takes tasks has a capacity above 0; leave out others"
            raise TaskGraphError(f"region {region.name!r}, capacity", region.capacity, remedy)
    for kind, pinned in (("task", graph.tasks), ("file", graph.files)):
        for one in pinned:
            if one.region is not None and one.region not in names:
                remedy = f"choose one of {', '.join(sorted(names))}"
                raise TaskGraphError(f"{kind} {one.name!r}, region", one.region, remedy)


def unknown_regions(source: str, named: Iterable[str], known: Sequence[str]) -> list[str]:
    """Return a warning for each region that may be misspelt."""
    unknown = sorted(set(named).difference(known), key=str)
    return [
        f"{source}: unknown region {name!r:.80}; the regions are {', '.join(known)}"
        for name in unknown[:REGIONS_MAX]
    ]


def _check_number(field: str, value: object) -> None:
    if not (
        isinstance(value, int | float) and not isinstance(value, bool) and 0 <= value <= BYTES_MAX
    ):
        raise TaskGraphError(field, value, "give a number from 0 up, below 2^63")
