"""No write of the HTTP API is carried out when its request asks for a dry run."""

import json
import re
from unittest.mock import AsyncMock

import pytest
from aiohttp import web

from schemas.registry import encode_event
from streams.web import openapi
from tests.harness.web_node import ON, SCOPES, added_middleware, one_node, put

NAMES = (
    "dry_run",
    "dryRun",
    "--dry-run",
    "DRYRUN",
    "is_dry_run",
    "dry",
    "dyr_run",
    "validate_only",
)
SPELLINGS = [(name, True) for name in NAMES] + [("dry_run", v) for v in (1, "True", "yes", ["All"])]
# These routes check their own bodies, so their real handlers answer.
DATA_WRITES = {
    "/state": [("/state", put("e", {})), ("/state", {"changes": [put("e", {})]})],
    "/kv/{key}": [("/kv/jobs/e", {"value": 1}), ("/kv/shared/e", {"value": 1})],
    "/logs/{log}": [("/logs/raft", {"entries": [{"term": 1, "index": 1}]})],
}


def write_operations():
    for route, operations in json.loads(openapi.description())["paths"].items():
        for method in operations.keys() - {"get"}:
            yield method, route, operations[method]


@pytest.fixture
async def api():
    """Most of its write routes only answer 200, as if they had ignored everything."""

    @web.middleware
    async def carry_out(request, handler):
        route = request.match_info.route.resource.canonical
        if route in DATA_WRITES or route.startswith("/sessions"):
            return await handler(request)
        return web.json_response({})

    with added_middleware(carry_out, is_outermost=False):
        async with one_node(
            consensus=ON | {"scopes": SCOPES},
            mirror=ON,
            placement=ON,
            web={"demo": "http://127.0.0.1:1"},
        ) as node:
            yield node


def ignored_dry_runs(route, operation, body):
    """Yield name, query and body of each way to ask, except the one that the route describes."""
    described = str([operation.get("parameters"), operation["responses"]])
    is_parameter = re.search("dry_run|DryRun", described)
    for name, value in SPELLINGS:
        is_exact = name == "dry_run" and value != ["All"]
        if not (is_exact and is_parameter):
            yield name, {name: "true" if value is True else str(value)}, body
        if (route, name) != ("/moves", "dry_run") and not route.endswith("/snapshot"):
            yield name, {}, body | {name: value}


@pytest.mark.long
async def test_every_write_refuses_a_dry_run_that_it_would_ignore(api):
    accepted = []
    for method, route, operation in write_operations():
        for path, valid in DATA_WRITES.get(route, [(re.sub(r"{\w+}", "1", route), {})]):
            for name, query, body in ignored_dry_runs(route, operation, valid):
                async with api.client.request(method, path, params=query, json=body) as answer:
                    if answer.status != 400 or f"{name} = " not in await answer.text():
                        accepted.append((method, path, query, body))

    assert accepted == []


@pytest.mark.parametrize(
    "body",
    [
        "dry_run=true",
        '{"options": {"dryRun": true}}',
        "{dry_run: true}",
        '{"dry_run": True}',
        "dry_run",
        '[{"dry_run": true}]',
    ],
)
async def test_a_form_or_a_group_of_options_is_refused_too(api, body):
    async with api.client.post("/keys/rewrap", data=body) as answer:
        assert answer.status == 400
        assert "POST /keys/rewrap has no dry run" in await answer.text()


async def test_users_data_and_a_declined_dry_run_are_written(api):
    data = {"dry_run": True, "options": {"dry_run": True}}
    for path, body in [
        ("/state?dry_run=False", put("e", data)),
        ("/state", {"changes": [put("dry_run", data)], "dry_run": False}),
        ("/state", {"changes": [put("e", data)], "preview": "some text"}),
        ("/kv/jobs/dry_run", {"value": data}),
        ("/baselines", {"id": "dry_run", "data": data}),
        ("/placements", {"tasks": [data], "workflow": data}),
        ("/keys/destroy", {"no_dry_run": True, "drain": True}),
        *(("/keys/destroy", {"dry_run": no}) for no in (False, None, 0, "", "false")),
    ]:
        assert (await api.post(path, body))[0] == 200, (path, body)
    async with api.client.put("/logs/raft/snapshot", json=data) as answer:
        assert answer.status == 200

    assert (await api.read("/kv/jobs/dry_run"))["value"] == data


async def test_a_dry_run_in_the_body_is_pointed_to_the_url(api):
    for path, valid in (*DATA_WRITES["/state"], *DATA_WRITES["/logs/{log}"]):
        async with api.client.post(path, json=valid | {"dry_run": True}) as answer:
            assert "?dry_run=true" in await answer.text()


async def test_a_dry_run_in_the_url_may_be_repeated_in_the_body(api):
    assert (await api.post("/mirror/reconcile?dry_run=true", {"dry_run": True}))[0] == 200


async def test_an_avro_graph_may_have_a_task_of_that_name(monkeypatch):
    monkeypatch.setattr("streams.placement.agent.look_at_due", AsyncMock())  # it starts a process
    graph = encode_event("TaskGraph", {"name": "g", "tasks": [{"name": "dry_run"}], "files": []})
    async with one_node(placement=ON) as node:
        answer = await node.request("POST", "/placements", data=graph)

        assert answer == (202, {"graph": "g", "tasks": 1})
        assert (await node.lines("/audit"))[-1]["act"] == "POST /placements"
