"""Task graphs from WfCommons workflows, WfFormat 1.0 to 1.6.

========  ==================================  ==================  ===========================
version   tasks                               run time            files
========  ==================================  ==================  ===========================
to 1.2    `workflow.jobs`                     `runtime`           in each task, `size`
1.3       `workflow.tasks`                    `runtime`           in each task, `size`
1.4       `workflow.tasks`                    `runtimeInSeconds`  in each task, `sizeInBytes`
from 1.5  `workflow.specification.tasks`      under `execution`   in one list, `sizeInBytes`
========  ==================================  ==================  ===========================

The old schemas call `size` kilobytes, but published workflows have the same numbers there as in
`sizeInBytes` later, and WfCommons' own migration keeps them. So it is read as bytes.
A task's recorded memory is not read.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, Final

from schemas.errors import TaskGraphError
from streams.placement.graph import DataFile, Task, TaskGraph, check_task_count

VERSIONS: Final = "WfFormat 1.0 to 1.6"

Json = Mapping[str, Any]


def from_wfformat(document: Json, name: str) -> TaskGraph:
    """Build the graph of a workflow; a task's work is its run time, 1 s where there is none.

    Raises:
        TaskGraphError: Names the task that is wrong.
        KeyError: A field is missing.
    """
    workflow = document["workflow"]
    if "specification" in workflow:
        entries = workflow["specification"]["tasks"]
        check_task_count(len(entries))
        executed = workflow.get("execution", {}).get("tasks", ())
        work_s = {entry["id"]: entry["runtimeInSeconds"] for entry in executed}
        tasks = [Task(str(entry["id"]), work_s.get(entry["id"], 1.0)) for entry in entries]
        parents = _parents(entries, tasks)
        files = _listed_files(workflow["specification"])
    elif "tasks" in workflow or "jobs" in workflow:
        entries = workflow.get("tasks", workflow.get("jobs"))
        check_task_count(len(entries))
        tasks = _named_tasks(entries)
        parents = _parents(entries, tasks)
        files = _inline_files(entries, tasks, parents)
    else:
        remedy = f"`workflow` has no `specification`, `tasks` or `jobs`; give {VERSIONS}"
        raise TaskGraphError("schemaVersion", document.get("schemaVersion"), remedy)
    joined = {(file.writer, reader) for file in files for reader in file.readers}
    orders_without_data = [
        DataFile(f"{tasks[parent].name} first", 0, parent, (child,))
        for child in range(len(tasks))
        for parent in parents[child]
        if (parent, child) not in joined
    ]
    return TaskGraph(tasks, files + orders_without_data, str(document.get("name", name)))


def _named_tasks(entries: Sequence[Json]) -> list[Task]:
    """Before 1.5 a task goes by its name; its id tells namesakes apart."""
    counts = Counter(entry["name"] for entry in entries)
    tasks = []
    for entry in entries:
        needs_id = counts[entry["name"]] > 1 and "id" in entry
        name = f"{entry['name']}_{entry['id']}" if needs_id else str(entry["name"])
        tasks.append(Task(name, entry.get("runtimeInSeconds", entry.get("runtime", 1.0))))
    return tasks


def _parents(entries: Sequence[Json], tasks: Sequence[Task]) -> list[list[int]]:
    index = {str(entry["id"]): at for at, entry in enumerate(entries) if "id" in entry}
    index |= {task.name: at for at, task in enumerate(tasks)}
    for task, entry in zip(tasks, entries, strict=True):
        for parent in entry.get("parents", ()):
            if str(parent) not in index:
                remedy = "name exactly one task of this workflow"
                raise TaskGraphError(f"task {task.name!r}, parent", parent, remedy)
    return [[index[str(parent)] for parent in entry.get("parents", ())] for entry in entries]


def _inline_files(
    entries: Sequence[Json], tasks: Sequence[Task], parents: Sequence[Sequence[int]]
) -> list[DataFile]:
    """Join the tasks' own lists. If several write one name, each reader gets its parents' files."""
    sizes: dict[str, dict[int | None, int]] = {}  # by name and writer
    inputs = []
    for number, entry in enumerate(entries):
        for file in entry.get("files", ()):
            name = f"{file.get('path', '')}{file['name']}"
            size = file.get("sizeInBytes", file.get("size"))
            link = str(file.get("link")).lower()
            if size is None or link not in ("input", "output"):
                remedy = 'give its `size` or `sizeInBytes`, and `link` as "input" or "output"'
                raise TaskGraphError(f"task {tasks[number].name!r}, file", file, remedy)
            if link == "output":
                sizes.setdefault(name, {})[number] = size
            else:
                inputs.append((name, size, number))
    readers: dict[tuple[str, int | None], list[int]] = {}
    for name, size, reader in inputs:
        writers = sizes.setdefault(name, {None: size})
        sources = [at for at in parents[reader] if at in writers] if len(writers) > 1 else []
        for writer in sources or (next(iter(writers)),):
            readers.setdefault((name, writer), []).append(reader)
    return [
        DataFile(name, size, writer, tuple(readers.get((name, writer), ())))
        for name, writers in sizes.items()
        for writer, size in writers.items()
    ]


def _listed_files(specification: Json) -> list[DataFile]:
    sizes = {file["id"]: file["sizeInBytes"] for file in specification.get("files", ())}
    writers: dict[str, int] = {}
    readers: dict[str, list[int]] = {file: [] for file in sizes}
    for number, task in enumerate(specification["tasks"]):
        read, written = task.get("inputFiles", ()), task.get("outputFiles", ())
        for file in (*read, *written):
            if file not in sizes:
                remedy = "list this file with its size"
                raise TaskGraphError(f"task {task['id']!r}, file", file, remedy)
        for file in read:
            readers[file].append(number)
        for file in written:
            if writers.setdefault(file, number) != number:
                other = specification["tasks"][writers[file]]["id"]
                remedy = f"task {other!r} writes this file, too; give each task its own"
                raise TaskGraphError(f"task {task['id']!r}, output file", file, remedy)
    return [
        DataFile(file, size, writers.get(file), tuple(readers[file]))
        for file, size in sizes.items()
    ]
