"""Task graphs from files: Avro or JSON `TaskGraph`, WfCommons, METIS, edge lists.

The content says which it is.
"""

import difflib
import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from schemas.errors import TaskGraphError
from schemas.text.decoding import TextError, decode, decode_head
from schemas.text.strict_json import parse_json
from streams.placement.avro_graphs import AVRO_MAGIC, avro_record
from streams.placement.edge_lists import from_edges
from streams.placement.graph import DataFile, Region, Task, TaskGraph, check_task_count
from streams.placement.metis import from_metis, is_metis
from streams.placement.wfformat import VERSIONS, from_wfformat

_FORMATS: Final = (
    f"a TaskGraph in JSON or Avro, a WfCommons workflow ({VERSIONS}), a METIS file, "
    "or lines of `from to [bytes]`"
)
_OTHER_TEXTS: Final = {
    "XML, such as GraphML or DAX": r"\A\s*<[?!\w]",
    "Graphviz DOT": r"^ *(strict +)?(di)?graph\b.*\s*\{",
    "GML": r"^graph\s*\[",
    "Mermaid": r"^(graph|flowchart) +(TD|TB|BT|LR|RL)\b",
    "YAML": r"^(---|\w+:) *\r?$",
}
_JSON_START: Final = re.compile(r'\s*+(\{|// |/\*|\[\s*+[\[{"])')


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
    if data.startswith(b"%%MatrixMarket"):  # its line of sizes would pass for an edge
        raise TaskGraphError("graph", name, f"this is Matrix Market; give {_FORMATS}")
    try:
        if is_json(data):
            return _from_json(parse_json(decode(data)), name)
        if name.lower().endswith(".graph") or is_metis(data):
            return from_metis(data, name)
        return from_edges(data, name)
    except TextError as error:
        raise TaskGraphError("graph", name, f"{error}{_format_hint(data)}") from error


def is_json(data: bytes) -> bool:
    """Tell whether a file or record begins like JSON."""
    return _JSON_START.match(decode_head(data)) is not None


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
    return TaskGraph(tasks, files, str(record.get("name", "")), regions, _splits_cycles(record))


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
        raise _other_json_error(document, name)
    # Other keys are ignored, but a misspelt one would drop all files or all regions.
    absent = [key for key in ("files", "regions") if key not in document]
    for key, value in document.items():
        if isinstance(value, list) and (
            meant := difflib.get_close_matches(key.lower(), absent, 1, 0.8)
        ):
            raise TaskGraphError("key", key, f"did you mean {meant[0]!r}?")
    if not document.keys() & {"workflow", "tasks"}:
        raise _other_json_error(document, name)
    try:
        if "workflow" in document:
            return replace(from_wfformat(document, name), split_cycles=_splits_cycles(document))
        return from_record({"name": name} | document)
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        kind = "WfCommons workflow" if "workflow" in document else "TaskGraph"
        flaw = "lacks a field" if isinstance(error, KeyError) else "has a field of another type"
        remedy = f"as a {kind}, this {flaw} ({error}); give {_FORMATS}"
        raise TaskGraphError(name or "JSON", sorted(document), remedy) from error


def _splits_cycles(record: Mapping[str, Any]) -> bool:
    allowed = record.get("split_cycles", False)
    if not isinstance(allowed, bool):
        raise TaskGraphError("split_cycles", allowed, "write true or false")
    return allowed


def _other_json_error(document: Any, name: str) -> TaskGraphError:
    match document:
        case {"data": [{"callCount": _}, *_]} | [{"callCount": _}, *_]:
            kind = "Jaeger's or Zipkin's dependency JSON, which counts calls and not bytes"
        case {"start": _, "intervals": _}:
            kind = "iperf3's output, which is for `dwcp forecast`"
        case dict():
            kind = f"JSON with the keys {sorted(document)!s:.200}, without `tasks` or `workflow`"
        case _:
            kind = "a JSON array, not one JSON object"
    return TaskGraphError("graph", name, f"this is {kind}; give {_FORMATS}")


def _format_hint(data: bytes) -> str:
    """Name the format of a text that could not be read, if it is a known one."""
    head = decode_head(data)
    for kind, pattern in _OTHER_TEXTS.items():
        if re.search(pattern, head, re.MULTILINE):
            return f". This looks like {kind}; give {_FORMATS}"
    return ""
