"""Task graphs that services submit, as Avro events or JSON, to `dwcp.tasks` or over HTTP."""

import math
from collections.abc import Sequence
from typing import Final

from schemas.errors import MalformedEventError, TaskGraphError, WrongEventTypeError
from schemas.registry import MAGIC, Record, decode_event
from streams import topics
from streams.placement.graph import TaskGraph
from streams.placement.readers import is_json, read_graph

# The graph's schema has no field for it.
SPLIT_CYCLES_HEADER: Final = ("dwcp-split-cycles", b"true")


def submitted_graph(value: bytes, key: str = "", headers: Sequence[object] = ()) -> Record:
    """Return the `TaskGraph` record in a value. JSON without a name is named by the key.

    It also has `split_cycles` if the JSON or a header allows that.

    Raises:
        EventError: It is Avro, but not a `TaskGraph`.
        TaskGraphError: It is not a valid graph.
    """
    options = {"split_cycles": True} if SPLIT_CYCLES_HEADER in headers else {}
    if value.startswith(MAGIC):
        kind, record = decode_event(value)
        if kind != "TaskGraph":
            raise WrongEventTypeError(f"{kind} in {topics.TASKS}: produce TaskGraph")
        return record | options
    if not is_json(value):
        raise MalformedEventError("not a task graph: send a TaskGraph, as JSON or an Avro event")
    graph = read_graph(value, key)
    if not graph.name or key not in ("", graph.name):
        raise TaskGraphError("name", graph.name, "name the graph; a record's key is that name")
    return _record_of(graph) | options


def _record_of(graph: TaskGraph) -> Record:
    """Return a graph in the shape of its schema; JSON may have written bytes as `7e9`."""
    names = [task.name for task in graph.tasks]
    tasks = [
        task._asdict()
        | {"memory_bytes": math.ceil(task.memory_bytes), "state_bytes": math.ceil(task.state_bytes)}
        for task in graph.tasks
    ]
    files = [
        {
            "name": str(file.name),
            "size_bytes": math.ceil(file.size_bytes),
            "writer": None if file.writer is None else names[file.writer],
            "readers": [names[reader] for reader in file.readers],
            "region": file.region,
        }
        for file in graph.files
    ]
    regions = [region._asdict() for region in graph.regions]
    options = {"split_cycles": True} if graph.split_cycles else {}
    return {"name": graph.name, "tasks": tasks, "files": files, "regions": regions} | options
