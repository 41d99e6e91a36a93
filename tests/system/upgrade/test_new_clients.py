"""Today's clients at a node of 0.3.0, which ignores filters, conditions and idempotency keys."""

import asyncio
import os
import subprocess

import pytest
from dwcp_client import Client, DwcpError

from tests.harness.regions import running_regions
from tests.harness.releases import FOURTH
from tests.harness.repository import ROOT

pytestmark = pytest.mark.long("web/test_client_contract.py, at a node of today")


@pytest.fixture(scope="module")
def url(tmp_path_factory, broker_pool):
    folder = tmp_path_factory.mktemp("old")
    config = {"state": {"partition_count": 1, "merged_topic": True}}
    with running_regions(
        folder, ["east"], release=FOURTH, make_broker=broker_pool.lend, node_config=config
    ) as cluster:
        yield cluster.regions["east"].url


async def test_python_writes_once_and_refuses_what_the_node_would_ignore(url):
    async with Client(url) as dwcp:
        read = await dwcp.get("vm", token=await dwcp.add("vm", {"/n": 1}))
        for call, text in [
            (dwcp.add("vm", {"/n": 1}, if_absent=True), "upgrade"),
            (dwcp.add("vm", {"/n": 1}, idempotency_key="mine"), "upgrade"),
            (dwcp.add("vm", {"/n": 1}, if_match=read.etag), "give the etag"),
            (dwcp.add("vm", {"/n": 1}, ttl_s=30), "ttl_s"),
            (anext(dwcp.query(where={"/n": 7})), "upgrade"),
            (anext(dwcp.watch(where={"/n": 7}, start="start")), "upgrade"),
            (anext(dwcp.follow(type="host")), "upgrade"),
        ]:
            with pytest.raises(DwcpError, match=text):
                await call

        token = await dwcp.add("vm", {"/n": 1})
        assert (await dwcp.get("vm", token=token)).document == {"n": 2}


async def test_python_waits_for_a_lock_without_a_queue_and_cannot_list_keys(url):
    async def hold(keys):
        async with keys.lock("python") as lock:
            assert (await keys.get(lock.key)).version == lock.fence
            return lock.fence

    async with Client(url) as dwcp:
        await dwcp.keys.put("locks/python", "first", ttl_s=1)
        assert len(set(await asyncio.gather(hold(dwcp.keys), hold(dwcp.keys)))) == 2
        with pytest.raises(DwcpError, match="upgrade"):
            await anext(dwcp.keys.scan())


def test_go_does_the_same(url):
    command = ["go", "test", "-tags=live", "-count=1", "-v", "-run=TestAnOlderNode"]
    folder, variables = ROOT / "clients" / "go", os.environ | {"OLD_URL": url}
    done = subprocess.run(
        command, cwd=folder, env=variables, capture_output=True, text=True, check=False
    )

    assert "--- PASS: TestAnOlderNode" in done.stdout, done.stdout + done.stderr
