"""The description of the HTTP API names every route of a node, and no other."""

import ast
import json
import re
import subprocess
import sys
from collections.abc import Iterator
from typing import Final

import yaml

from streams.web import openapi
from tests.harness.repository import ROOT, nodes_of, python_files

DESCRIPTION: Final = ROOT / "streams" / "web" / "openapi.yaml"
METHODS: Final = ("get", "post", "put", "delete")
PAGES: Final = {("get", "/"), ("get", "/console/{name}")}  # for browsers


def routes() -> Iterator[tuple[str, str]]:
    """Yield method and path of every `router.add_get("/path", ...)`, `add_post` and so on."""
    calls = (node for path in python_files("streams") for node in nodes_of(path, "router"))
    for node in calls:
        match node:
            case ast.Call(ast.Attribute(router, name), [ast.Constant(str(path)), *_]):
                method = name.removeprefix("add_")
                if method in METHODS and ast.unparse(router).endswith("router"):
                    yield method, re.sub(r":[^}]+}", "}", path)


def test_every_route_is_described() -> None:
    described = yaml.safe_load(DESCRIPTION.read_text())["paths"]

    assert {(m, path) for path, methods in described.items() for m in methods} == (
        set(routes()) - PAGES
    )


def test_every_answer_of_the_mirror_has_a_type() -> None:
    untyped = [
        (method, path)
        for path, operations in yaml.safe_load(DESCRIPTION.read_text())["paths"].items()
        for method, operation in operations.items()
        if path.startswith("/mirror") and not {"json", "lines"} & {*operation["responses"]["200"]}
    ]

    assert untyped == []


def test_every_reference_resolves_and_every_answer_type_is_used() -> None:
    components = json.loads(openapi.description())["components"]
    references = set(re.findall(r'"#/components/(\w+)/([\w-]+)"', openapi.description()))

    assert not [name for section, name in references if name not in components[section]]
    unused = openapi._TYPES.keys() - components["schemas"].keys()
    bases = (getattr(answer, "__orig_bases__", ()) for answer in openapi._TYPES.values())
    assert unused <= {base.__name__ for of_answer in bases for base in of_answer} | {"LogSummary"}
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
