"""Stock tools at their defaults accept `/openapi.json`, and the clients that they generate work."""

import asyncio
import importlib
import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from openapi_spec_validator import validate

from streams.web import openapi
from tests.harness.repository import ROOT
from tests.harness.web_node import ON, one_region

PACKAGE = "a_dwcp_node_client"
HOST = "hosts/a b?"


def operation_count():
    return sum(map(len, json.loads(openapi.description())["paths"].values()))


@pytest.fixture
async def node():
    sections = {"consensus": ON, "mirror": ON}
    async with one_region(**sections) as region:
        yield await region.elected()


@pytest.fixture(scope="module")
def python_package(tmp_path_factory):
    """Yield the folder of the generated package, which can then be imported."""
    folder = tmp_path_factory.mktemp("python")
    (folder / "openapi.json").write_text(openapi.description())
    programs = Path(sys.executable).parent  # the generator runs ruff
    variables = os.environ | {"PATH": f"{programs}{os.pathsep}{os.environ['PATH']}"}
    command = ["openapi-python-client", "generate", "--path", "openapi.json", "--fail-on-warning"]
    subprocess.run(command, cwd=folder, env=variables, check=True)
    (package,) = folder.glob(f"*/{PACKAGE}")
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(package.parent)
        yield package


@pytest.fixture
def models(python_package):
    return importlib.import_module(f"{python_package.name}.models")


@pytest.fixture
async def call(python_package, node):
    """Yield a function that calls a generated operation, and returns its parsed answer."""
    client_class = importlib.import_module(python_package.name).Client
    async with client_class(node.url) as client:

        async def call(name, *segments, status=200, **arguments):
            operation = importlib.import_module(f"{PACKAGE}.api.default.{name}")
            answer = await operation.asyncio_detailed(*segments, client=client, **arguments)
            assert answer.status_code == status, answer.content
            return answer.parsed

        yield call


def test_the_description_is_valid():
    validate(json.loads(openapi.description()))


def test_the_python_client_has_every_operation(python_package):
    assert len([*python_package.glob("api/default/[a-z]*.py")]) == operation_count()


async def test_the_python_client_writes_and_lists_entities(call, models):
    async def written(body):
        token = (await call("post_state", body=body)).token
        return await call("get_state_entity", HOST, token=token)

    async def listed(token):
        lines = (await call("get_state", token=token, limit=10)).payload
        return [json.loads(line)["entity"] for line in lines]

    def put(entity, document, **fields):
        return models.Change.from_dict({"entity": entity, "document": document, **fields})

    await written(put(HOST, {"old": True}, ttl_s=600))
    await written(put(HOST, {"rack": "r1"}))
    host = await written(models.Change(HOST, patch=models.ChangePatch.from_dict({"/power": "on"})))
    assert (host.document.to_dict(), host.ttl_s) == ({"rack": "r1", "power": "on"}, 600)

    renewed = await written(models.Change(HOST, ttl_s=900))
    assert (renewed.document, renewed.ttl_s) == (host.document, 900)
    lasting = await written(models.LifetimeRemoval(HOST, ttl_s=None))
    assert lasting.document == host.document
    assert "ttl_s" not in lasting.to_dict()

    await call("get_state_entity", HOST, if_none_match=lasting.etag, status=304)
    await call("post_state", body=put(HOST, {}), if_none_match="*", status=412)

    token = (await call("post_state", body=models.ChangeBatch([put("vm", {})]))).token
    assert await listed(token) == [HOST, "vm"]
    token = (await call("post_state", body=models.Deletion(HOST, document=None))).token
    assert await listed(token) == ["vm"]
    assert (await call("get_state", where=["x"], status=400)).error.reason == "InvalidChange"


async def test_the_python_clients_defaults_change_no_request(call, models):
    await call("post_baselines", body=models.PostedBaseline(id="image", data="a long text"))
    lock = await call("post_kv_key", "jobs/a", body=models.KeyWrite(value="a", ttl_ms=60_000))
    await call("post_kv_key", "jobs/a", body=models.KeyWrite(renew=lock.version, ttl_ms=60_000))

    assert (await call("get_kv_key", "jobs/a")).value == "a"
    assert "dwcp_entities" in await call("get_metrics")
    assert "digraph" in await call("get_graph", format_=models.GetGraphFormat.DOT)


@pytest.mark.long("the tests above, and those of Go clients in repository/test_api.py")
@pytest.mark.skipif(not shutil.which("go"), reason="Go is not installed")
@pytest.mark.timeout(600)  # building the generator takes a minute of CPU
async def test_the_go_client_has_every_operation_and_works(node, tmp_path):
    folder = shutil.copytree(ROOT / "tests/harness/generated_go", tmp_path / "go")
    (folder / "api").mkdir()
    (folder / "openapi.json").write_text(json.dumps(await node.read("/openapi.json")))

    async def go(words):
        variables = os.environ | {"NODE_URL": node.url}
        command = ["go", *words.split()]
        await asyncio.to_thread(subprocess.run, command, cwd=folder, env=variables, check=True)

    await go("tool oapi-codegen -package api -generate types,client -o api/api.go openapi.json")
    parsers = re.findall(r"(?m)^func Parse\w+Response\(", (folder / "api/api.go").read_text())
    assert len(parsers) == operation_count()
    await go("test -count=1 -vet=off -timeout=60s .")
