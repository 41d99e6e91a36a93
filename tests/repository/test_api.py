"""The description of the HTTP API names exactly the routes of a node, and suits generators."""

import itertools
import json
import re
import subprocess
import sys

from streams.web import openapi
from streams.web.api.operation import JSON, LINES, all_operations
from tests.harness.described import published
from tests.harness.operations import record
from tests.harness.operations.examples import AREAS, Request
from tests.harness.repository import ROOT, name_of, python_files, text_of

SUBTYPES = ("x-ndjson", "octet-stream", "plain", "png")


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


def document():
    return json.loads(openapi.description())


def described_operations():
    for path, methods in document()["paths"].items():
        yield from ((f"{method.upper()} {path}", one) for method, one in methods.items())


def test_every_recorded_answer_has_a_described_media_type():
    routes = published()
    undescribed = set()
    for area in AREAS:
        answers = {(example, entry.summary) for (example, _), entry in record.read(area).items()}
        for example, summary in answers:
            request = Request.parse(example)
            status, *words = summary.split()
            is_public = routes.has(request.method, request.path) and "between nodes" not in example
            if status != "200" or not is_public:
                continue
            subtype = next((word for word in words if word in SUBTYPES), "json")
            content = routes.response(request.method, request.path, 200).get("content", ())
            if not any(media_type.endswith(f"/{subtype}") for media_type in content):
                undescribed.add((example, subtype))

    assert not undescribed


def test_a_go_client_sends_no_null_for_a_field_that_it_leaves_unset():
    sent_as_null = [
        f"{name}.{key}"
        for name, schema in document()["components"]["schemas"].items()
        for key, field in schema.get("properties", {}).items()
        if {"type": "null"} in field.get("anyOf", ())
        and key not in schema.get("required", ())
        and not field.get("x-omitempty")
    ]

    assert not sent_as_null


def test_a_go_client_can_parse_every_answer():
    """It takes lines for the JSON of a `default` answer, and binds no header without a type."""
    for name, operation in described_operations():
        responses = operation["responses"]
        headers = responses["200"].get("headers", {})

        assert "default" not in responses or LINES not in responses["200"].get("content", ()), name
        assert all("type" in header["schema"] for header in headers.values()), name


def schemas_in(value):
    """Yield every object within a part of the description."""
    if isinstance(value, dict):
        yield value
    if isinstance(value, dict | list):
        for member in value.values() if isinstance(value, dict) else value:
            yield from schemas_in(member)


def named_schemas_of(key):
    """Return the named schemas that a key of the operations refers to, at any depth."""
    components = document()["components"]
    found = {}
    unread = [operation.get(key) for _, operation in described_operations()]
    while unread:
        for section, name in re.findall(r'"#/components/(\w+)/(\w+)"', json.dumps(unread.pop())):
            if (section, name) not in found:
                found[section, name] = components[section][name]
                unread.append(found[section, name])
    return {name: schema for (section, name), schema in found.items() if section == "schemas"}


def test_every_operation_has_a_name_of_its_own():
    names = {name: operation["operationId"] for name, operation in described_operations()}

    assert len(set(names.values())) == len(names)
    assert names["GET /state/{entity}"] == "getStateEntity"
    assert names["POST /mirror/forget-acls"] == "postMirrorForgetAcls"


def test_a_java_client_reads_every_integer_whole():
    integers = (schema for schema in schemas_in(document()) if schema.get("type") == "integer")

    assert {schema.get("format") for schema in integers} == {"int64"}


def test_a_java_client_has_no_enum_of_booleans_which_would_not_compile():
    booleans = (schema for schema in schemas_in(document()) if schema.get("type") == "boolean")

    assert not [schema for schema in booleans if schema.keys() & {"const", "enum"}]


def test_a_java_client_sends_no_field_that_it_leaves_unset():
    sent = [
        f"{name}.{key}"
        for name, schema in named_schemas_of("requestBody").items()
        for key, field in schema.get("properties", {}).items()
        if key not in schema.get("required", ())
        and not field.keys() & {"$ref", "anyOf", "allOf", "x-nullable"}
        and field.get("type") in ("array", "object", None)
    ]

    assert not sent


def test_a_java_client_accepts_the_keys_of_a_later_release():
    closed = [
        name
        for name, schema in named_schemas_of("responses").items()
        if "properties" in schema and schema.get("additionalProperties") is not True
    ]

    assert not closed


def test_a_java_client_does_not_take_the_first_line_for_a_whole_list():
    for name, operation in described_operations():
        assert list(operation["responses"]["200"].get("content", ()))[:1] != [LINES], name


def test_no_answer_passes_for_an_earlier_choice_of_its_union():
    """Clients take the first choice whose required keys an answer has."""
    named = document()["components"]["schemas"]
    for name, operation in described_operations():
        schema = operation["responses"]["200"].get("content", {}).get(JSON, {}).get("schema", {})
        choices = [named[choice["$ref"].rpartition("/")[2]] for choice in schema.get("anyOf", ())]
        for earlier, later in itertools.combinations(choices, 2):
            assert set(earlier["required"]) - later["properties"].keys(), (name, later["title"])
