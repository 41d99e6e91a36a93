"""Task graphs from files: Avro or JSON `TaskGraph`, WfCommons, METIS, edge lists.

The content says which it is. WfCommons files follow WfFormat 1.5.
"""

import difflib
import re
from collections.abc import Mapping
from typing import Any, Final

from schemas.errors import TaskGraphError
from schemas.text.decoding import TextError, decode
from schemas.text.strict_json import parse_json
from streams.placement.avro_graphs import AVRO_MAGIC, avro_record
from streams.placement.edge_lists import from_edges
from streams.placement.graph import DataFile, Region, Task, TaskGraph, check_task_count
from streams.placement.metis import from_metis, is_metis

# In any encoding: byte-order marks and the zero bytes of wide characters are passed over.
_JSON_START: Final = re.compile(rb'[\s\0\xef\xbb\xbf\xfe\xff]*+(\{|// |/\*|\[[\s\0]*+[\[{"])')


def read_graph(data: bytes, name: str = "") -> TaskGraph:
    """Read a task graph.

    Args:
        data: A whole file, uncompressed.
        name: Of the graph, where the file has none; one that ends with `.graph` is METIS.

    Raises:
        TaskGraphError: Names the task, file or line that is wrong.
    """
    if data.startswith(AVRO_MAGIC):
        return from_record(avro_record(data))
    try:
        if is_json(data):
            return _from_json(parse_json(decode(data)), name)
        if name.lower().endswith(".graph") or is_metis(data):
            return from_metis(data, name)
        return from_edges(data, name)
    except TextError as error:
        raise TaskGraphError("graph", name, str(error)) from error


def is_json(data: bytes) -> bool:
    """Tell whether a file or record begins like JSON."""
    return _JSON_START.match(data) is not None


def from_record(record: Mapping[str, Any]) -> TaskGraph:
    """Build the graph of a `TaskGraph` record; fields with defaults may be missing.

    Raises:
        TaskGraphError: Names the task or file that is wrong.
    """
    check_task_count(len(record["tasks"]))
    tasks = [_built(Task, one, "task") for one in record["tasks"]]
    index = {task.name: number for number, task in enumerate(tasks)}

    def find(task: str | None, file: str) -> int:
        if task not in index:
            raise TaskGraphError(f"file {file!r}, task", task, "name a task of this graph")
        return index[task]

    files = []
    for one in record.get("files", ()):
        file = _built(DataFile, {"writer": None, "readers": ()} | dict(one), "file")
        writer = None if file.writer is None else find(str(file.writer), file.name)
        readers = tuple(find(str(reader), file.name) for reader in file.readers)
        files.append(file._replace(writer=writer, readers=readers))
    regions = [_built(Region, one, "region") for one in record.get("regions", ())]
    return TaskGraph(tasks, files, str(record.get("name", "")), regions)


def _built(kind: Any, fields: Mapping[str, Any], what: str) -> Any:
    try:
        built = kind(**fields)
    except TypeError as error:  # a field too many or too few
        raise TaskGraphError(what, fields, f"its fields are {', '.join(kind._fields)}") from error
    if not isinstance(built.name, str | int) or not isinstance(fields.get("region"), str | None):
        raise TaskGraphError(what, fields, "give its name and region as text")
    if not isinstance(fields.get("readers", ()), list | tuple):
        raise TaskGraphError(what, fields, "give its readers as a list")
    return built if isinstance(built.name, str) else built._replace(name=str(built.name))


def _from_json(document: Any, name: str) -> TaskGraph:
    if not isinstance(document, dict):
        raise TaskGraphError("graph", name, 'give one JSON object: {"tasks": [...]}')
    # Other keys are ignored, but a misspelt one would drop all files or all regions.
    absent = [key for key in ("files", "regions") if key not in document]
    for key, value in document.items():
        if isinstance(value, list) and (
            meant := difflib.get_close_matches(key.lower(), absent, 1, 0.8)
        ):
            raise TaskGraphError("key", key, f"did you mean {meant[0]!r}?")
    try:
        if "workflow" in document:
            return _from_wfcommons(document, name)
        return from_record({"name": name} | document)
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        remedy = f"give a WfCommons workflow or a TaskGraph ({type(error).__name__}: {error})"
        raise TaskGraphError(name or "JSON", sorted(document), remedy) from error


def _from_wfcommons(document: Mapping[str, Any], name: str) -> TaskGraph:
    """Build the graph of a workflow; a task's work is its run time, 1 s where there is none.

    Raises:
        TaskGraphError: Names the task that is wrong.
        KeyError: The document is no workflow.
    """
    workflow = document["workflow"]
    tasks = workflow["specification"]["tasks"]
    check_task_count(len(tasks))
    executed = workflow.get("execution", {}).get("tasks", ())
    work_s = {task["id"]: task["runtimeInSeconds"] for task in executed}
    files = _workflow_files(workflow["specification"])
    joined = {(file.writer, reader) for file in files for reader in file.readers}
    index = {task["id"]: number for number, task in enumerate(tasks)}
    for number, task in enumerate(tasks):
        for parent in task.get("parents", ()):
            if parent not in index:
                remedy = "name a task of this workflow"
                raise TaskGraphError(f"task {task['id']!r}, parent", parent, remedy)
            if (index[parent], number) not in joined:  # an order without data
                files.append(DataFile(f"{parent} first", 0, index[parent], (number,)))
    placed = [Task(str(task["id"]), work_s.get(task["id"], 1.0)) for task in tasks]
    return TaskGraph(placed, files, str(document.get("name", name)))


def _workflow_files(specification: Mapping[str, Any]) -> list[DataFile]:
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
