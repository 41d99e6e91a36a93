"""The guide to Java works as written, and its example survives a lost answer."""

import asyncio
import contextlib
import os
import shutil
import subprocess

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from dwcp_client import Client

from tests.harness.asking import until_document
from tests.harness.markdown import fenced
from tests.harness.repository import ROOT

GUIDE = (ROOT / "docs/services/java.md").read_text()
ID = "vms/50"


def test_the_guides_code_is_that_of_the_example():
    example = (ROOT / "examples/java/src/main/java/Example.java").read_text()
    blocks = fenced(GUIDE, "java")

    assert blocks
    for block in blocks:
        assert " ".join(block.split()) in " ".join(example.split())


async def typed(folder, url, bootstrap):
    """Type the guide's commands with other addresses, and return what they print."""
    (script,) = fenced(GUIDE, "sh")
    script = script.replace("http://127.0.0.1:6066", url).replace("127.0.0.1:19092", bootstrap)
    ended = await asyncio.to_thread(
        subprocess.run,
        ["/bin/bash", "-e", "-c", script],
        cwd=folder,
        env=os.environ | {"LC_ALL": "C"},  # Java 17 takes its charset from the locale
        capture_output=True,
        text=True,
        check=False,
        timeout=600,
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert "SLF4J" not in ended.stderr
    return ended.stdout


@contextlib.asynccontextmanager
async def losing_proxy(url):
    """Yield its URL and the writes that it has passed on. It loses the first two answers."""
    writes = []

    async def forward(request):
        headers = {name: value for name, value in request.headers.items() if "Idempotency" in name}
        target = url + request.raw_path
        body = await request.read()
        async with aiohttp.request(request.method, target, data=body, headers=headers) as answer:
            content = await answer.read()
        if request.method == "POST":
            writes.append(body)
            if len(writes) == 1:
                request.transport.abort()
            if len(writes) == 2:
                return web.Response(status=504)
        return web.Response(status=answer.status, body=content, content_type=answer.content_type)

    async with RawTestServer(forward) as server:
        yield f"http://{server.host}:{server.port}", writes


@pytest.mark.long("state/test_example_producers.py, and repository/test_api.py")
@pytest.mark.skipif(not shutil.which("mvn"), reason="Maven is not installed")
async def test_the_example_runs_as_shown_and_counts_a_repeated_write_once(east, west, tmp_path):
    for name in ("examples/java", "schemas/avro"):
        shutil.copytree(ROOT / name, tmp_path / name, ignore=shutil.ignore_patterns("target"))
    (expected,) = fenced(GUIDE, "text")

    assert expected in await typed(tmp_path, east.url, east.broker.bootstrap)

    # The example ends only when its read over HTTP equals the record in dwcp.merged.
    fields = {"city": "Zürich", "serial": 2**53 + 1, "host": None, "power": "off"}
    async with Client(east.url) as dwcp:
        await dwcp.put(ID, fields)
        await dwcp.put("vms/gone", {})
        await dwcp.delete("vms/gone")
    async with losing_proxy(east.url) as (url, writes):
        output = await typed(tmp_path, url, east.broker.bootstrap)

    assert len(writes) == 3
    assert "boots: 2\npower: on\n" in output
    assert f"serial={2**53 + 1}" in output
    await until_document(west, ID, fields | {"boots": 2, "power": "on"})
