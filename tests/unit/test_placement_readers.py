"""Task graphs of every format, and errors that name the task."""

import json
from typing import Any

import pytest

from schemas import registry
from schemas.errors import TaskGraphError
from streams.placement.graph import DataFile, Region, Task, TaskGraph
from streams.placement.readers import read_graph
from tests.harness.task_graphs import RECORD, container, workflow

GRAPH = TaskGraph(
    [Task("db", state_bytes=9, region="eu-west"), Task("web", 2.5)],
    [DataFile("rows", 70, 0, (1,))],
    "shop",
    [Region("eu-west", 4), Region("us-east")],
)


@pytest.mark.parametrize(
    "data",
    [json.dumps(RECORD).encode(), registry.encode_event("TaskGraph", RECORD), container(RECORD)],
    ids=["JSON", "Avro event", "Avro container"],
)
def test_a_task_graph_is_the_same_in_json_and_avro(data: bytes) -> None:
    found = read_graph(data)

    assert (list(found.tasks), list(found.files)) == (GRAPH.tasks, GRAPH.files)
    assert (found.name, list(found.regions)) == (GRAPH.name, GRAPH.regions)


def test_a_workflow_has_run_times_files_and_orders_without_data() -> None:
    found = read_graph(workflow())

    assert found.name == "fork"
    assert list(found.tasks) == [Task("a", 1.0), Task("b", 3.5), Task("c", 1.0)]
    assert list(found.files) == [
        DataFile("in", 5, None, (0, 2)),
        DataFile("out", 7, 0, (1, 2)),
        DataFile("b first", 0, 1, (2,)),
    ]


def test_metis_is_known_by_its_counts() -> None:
    found = read_graph(b"% a path and a lonely vertex\n4 2\n2\n1 3\n2\n\n")

    assert [task.name for task in found.tasks] == ["1", "2", "3", "4"]
    assert [(file.tasks, file.size_bytes) for file in found.files] == [((0, 1), 1), ((1, 2), 1)]


def test_metis_with_weights_of_vertices_and_edges() -> None:
    found = read_graph(b"3 2 011\n5 2 10\n6 1 10 3 20\n7 2 20\n")

    assert [task.work_s for task in found.tasks] == [5, 6, 7]
    assert [file.size_bytes for file in found.files] == [10, 20]


def test_edges_have_names_and_bytes() -> None:
    found = read_graph(b"# from to bytes\nweb db 100\nweb,db,50\ndb disk\n")

    assert [task.name for task in found.tasks] == ["web", "db", "disk"]
    assert [(file.tasks, file.size_bytes) for file in found.files] == [((0, 1), 150), ((1, 2), 1)]


@pytest.mark.parametrize("text", ["1 2 100\n2 3 50\n", "1 2\n2 3\n", "4 7 10\n1 2 3\n" * 2])
def test_edges_between_numbers_are_not_taken_for_metis(text: str) -> None:
    assert all(file.writer is not None for file in read_graph(text.encode()).files)


def of_tasks(*tasks: dict[str, Any], **fields: Any) -> bytes:
    return json.dumps({"tasks": tasks} | fields).encode()


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (of_tasks({"name": "db"}, {"name": "db"}), "'db': duplicate"),
        (of_tasks({"name": "db", "work_s": -1}), "'db', work_s = -1"),
        (of_tasks({"name": "db", "work_s": "much"}), "'db', work_s = 'much'"),
        (of_tasks({"name": "db", "colour": "red"}), "db.*fields are name"),
        (of_tasks(), "1 to"),
        (
            of_tasks({"name": "db"}, files=[{"name": "f", "size_bytes": 1, "readers": ["gone"]}]),
            "'f', task = 'gone'",
        ),
        (workflow(files=[{"id": "in", "sizeInBytes": 5}]), "task 'a', file = 'out'"),
        (workflow(tasks=[{"id": "a", "parents": ["z"]}]), "task 'a', parent = 'z'"),
        (workflow(tasks=[{"id": t, "outputFiles": ["in"]} for t in "ab"]), "task 'b'.*'a' writes"),
        (b'{"tasks": 3}', "TaskGraph"),
        (b'{"nothing": []}', "WfCommons"),
        (b'{"tasks": [', "line 1: not JSON"),
        (b"a b c d\n", "line 1"),
        (b"a b -5\n", "from 'a' to 'b' = '-5'"),
        (b"", "1 to"),
        (b"\xff\xfe\xfd", "line 1: not UTF-16 text"),
        (registry.encode_event("TaskGraph", RECORD)[:-3], "write one dwcp.TaskGraph"),
        (registry.encode_event("StateBatch", {"producer": "p", "changes": []}), "StateBatch"),
        (container(RECORD)[:-20], "write one dwcp.TaskGraph"),
    ],
)
def test_a_bad_graph_is_refused_by_name(data: bytes, message: str) -> None:
    with pytest.raises(TaskGraphError, match=message):
        read_graph(data)


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"2 1\n2\n3\n", "vertex 2 = 3"),
        (b"2 5\n2\n1\n", "edges"),
        (b"2 1\n2\nx\n", "vertex 2 = 'x'"),
        (b"nothing\n", "line 1"),
        (b"", "line 1"),
        (b"2 1 2000\n2\n1\n", "line 1"),
        (b"2 1 010\n\n5 1\n", "vertex 1"),
    ],
)
def test_a_bad_metis_file_is_refused_by_vertex(data: bytes, message: str) -> None:
    with pytest.raises(TaskGraphError, match=message):
        read_graph(data, "mesh.graph")


@pytest.mark.parametrize(
    ("tasks_key", "time_key", "size_key"),
    [
        ("jobs", "runtime", "size"),
        ("tasks", "runtime", "size"),
        ("tasks", "runtimeInSeconds", "sizeInBytes"),
    ],
    ids=["1.0 to 1.2", "1.3", "1.4"],
)
def test_an_older_workflow_is_the_same_graph(tasks_key, time_key, size_key):
    source = {"name": "in", size_key: 5, "link": "input"}
    result = {"name": "out", size_key: 7, "link": "input"}
    tasks = [
        {"name": "a", "files": [source, result | {"link": "output"}]},
        {"name": "b", "id": "ID2", "parents": ["a"], "files": [result], time_key: 3.5},
        {"name": "c", "parents": ["a", "ID2"], "files": [result, source]},
    ]
    older = read_graph(json.dumps({"workflow": {tasks_key: tasks}}).encode())
    newer = read_graph(workflow())

    assert (older.tasks, set(older.files)) == (newer.tasks, set(newer.files))


def test_namesakes_in_an_older_workflow_are_told_apart():
    log = {"name": "log", "link": "output"}
    tasks = [{"name": "run", "id": str(at), "files": [log | {"size": at}]} for at in (1, 2)]
    tasks += [{"name": "sum", "parents": ["2"], "files": [log | {"size": 2, "link": "input"}]}]
    graph = read_graph(json.dumps({"workflow": {"tasks": tasks}}).encode())

    assert [task.name for task in graph.tasks] == ["run_1", "run_2", "sum"]
    assert graph.files == [DataFile("log", 1, 0, ()), DataFile("log", 2, 1, (2,))]


@pytest.mark.parametrize(
    ("data", "kind"),
    [
        (b'{"data": [{"parent": "a", "child": "b", "callCount": 3}]}', "Jaeger"),
        (b'{"nodes": [], "links": []}', r"keys \['links', 'nodes'\]"),
        (b'{"schemaVersion": "2.0", "workflow": {"steps": []}}', "'2.0'"),
        (b"digraph G {\n a -> b;\n}\n", "DOT"),
        (b'<?xml version="1.0"?>\n<graphml>\n</graphml>\n', "XML"),
        (b"tasks:\n  - name: a\n", "YAML"),
        (b"%%MatrixMarket matrix coordinate integer general\n3 3 1\n1 2 5\n", "Matrix Market"),
    ],
)
def test_another_format_is_named_beside_those_that_are_read(data, kind):
    with pytest.raises(TaskGraphError, match=f"{kind}.*WfFormat 1.0 to 1.6"):
        read_graph(data)
