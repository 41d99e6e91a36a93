"""The description of the HTTP API names every route of a node, and no other."""

import json
import re
import subprocess
import sys

from streams.web import openapi
from streams.web.api.operation import all_operations
from tests.harness.repository import ROOT, name_of, python_files, text_of


def test_no_route_is_added_without_a_declaration() -> None:
    adding = {
        path.name
        for package in ("streams", "dwcp/node")
        for path in (ROOT / package).rglob("*.py")
        if "router.add_" in path.read_text()
    }

    assert adding == {"dispatcher.py"}


def modules_with(pattern: str) -> set[str]:
    paths = python_files("streams", "dwcp")
    return {name_of(path) for path in paths if re.search(pattern, text_of(path))}


def test_only_the_dispatcher_reads_a_query_string() -> None:
    """Others may pass on the whole of `call.url.query`, but not look into it."""
    of_request = r"request\.(query|url|raw_path)\b|\.(rel_url|query_string|path_qs)\b"
    of_call = r"url\.query[.\[]| in \S*call\.url\.query"

    assert modules_with(f"{of_request}|{of_call}") == {
        "streams/web/server/call.py",
        "streams/web/server/demands.py",
    }


def test_only_the_dispatcher_reads_the_forwarding_header() -> None:
    assert modules_with(r"(?i:dwcp-forwarded)|\bFORWARDED (not )?in\b|[(\[]FORWARDED\b") == {
        "streams/web/server/call.py"
    }


def test_no_operation_is_declared_twice() -> None:
    names = [operation.name for operation in all_operations()]

    assert sorted(names) == sorted(set(names))


def test_every_answer_of_the_mirror_has_a_type() -> None:
    of_mirror = (
        operation for operation in all_operations() if operation.path.startswith("/mirror")
    )

    assert [operation.name for operation in of_mirror if not operation.answers[200].types] == []


def test_every_reference_resolves_and_every_schema_is_used() -> None:
    components = json.loads(openapi.description())["components"]
    references = set(re.findall(r'"#/components/(\w+)/([\w-]+)"', openapi.description()))

    assert not [name for section, name in references if name not in components[section]]
    assert components["schemas"].keys() <= {name for _, name in references}
    assert not [name for name in components["schemas"] if "__" in name], "two types share a name"


def test_simultaneous_first_requests_share_one_description():
    script = """
from concurrent.futures import ThreadPoolExecutor
from streams.web.openapi import description
with ThreadPoolExecutor(3) as pool:
    futures = [pool.submit(description) for _ in range(3)]
print(len({id(future.result()) for future in futures}))
"""
    assert subprocess.check_output([sys.executable, "-c", script], cwd=ROOT, text=True) == "1\n"
