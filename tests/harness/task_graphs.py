"""Small task graphs in each format that is read."""

import io
import json
from typing import Any

import fastavro

from schemas import registry

RECORD: dict[str, Any] = {
    "name": "shop",
    "tasks": [
        {"name": "db", "state_bytes": 9, "region": "eu-west"},
        {"name": "web", "work_s": 2.5},
    ],
    "files": [{"name": "rows", "size_bytes": 70, "writer": "db", "readers": ["web"]}],
    "regions": [{"name": "eu-west", "capacity": 4}, {"name": "us-east"}],
}


def workflow(**changes: Any) -> bytes:
    """A fork of two tasks: `a` writes what `b` and `c` read; `c` waits for `b`, too."""
    tasks = [
        {"id": "a", "parents": [], "inputFiles": ["in"], "outputFiles": ["out"]},
        {"id": "b", "parents": ["a"], "inputFiles": ["out"], "outputFiles": []},
        {"id": "c", "parents": ["a", "b"], "inputFiles": ["out", "in"]},
    ]
    files = [{"id": "in", "sizeInBytes": 5}, {"id": "out", "sizeInBytes": 7}]
    specification = {"tasks": tasks, "files": files} | changes
    execution = {"tasks": [{"id": "b", "runtimeInSeconds": 3.5}]}
    document = {
        "name": "fork",
        "workflow": {"specification": specification, "execution": execution},
    }
    return json.dumps(document).encode()


def container(record: dict[str, Any]) -> bytes:
    out = io.BytesIO()
    fastavro.writer(out, registry.schema("TaskGraph"), [record])
    return out.getvalue()
