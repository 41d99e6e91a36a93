"""Task graphs that services submit, as Avro events or JSON, to `dwcp.tasks` or over HTTP."""

import math

from schemas.errors import MalformedEventError, TaskGraphError, WrongEventTypeError
from schemas.registry import MAGIC, Record, decode_event
from streams import topics
from streams.placement.graph import TaskGraph
from streams.placement.readers import is_json, read_graph


def submitted_graph(value: bytes, key: str = "") -> Record:
    """Return the `TaskGraph` record in a value. JSON without a name is named by the key.

    Raises:
        EventError: It is Avro, but not a `TaskGraph`.
        TaskGraphError: It is not a valid graph.
    """
    if value.startswith(MAGIC):
        kind, record = decode_event(value)
        if kind != "TaskGraph":
            raise WrongEventTypeError(f"{kind} in {topics.TASKS}: produce TaskGraph")
        return record
    if not is_json(value):
        raise MalformedEventError("not a task graph: send a TaskGraph, as JSON or an Avro event")
    graph = read_graph(value, key)
    if not graph.name or key not in ("", graph.name):
        raise TaskGraphError("name", graph.name, "name the graph; a record's key is that name")
    return _record_of(graph)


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
    return {"name": graph.name, "tasks": tasks, "files": files, "regions": regions}
