"""A watch resumes at another node on real Kafka, and decrypts until the subject is erased."""

import asyncio
import contextlib
import json

import pytest
from click.testing import CliRunner
from dwcp_client import Client

from dwcp.cli.erase import erase
from dwcp.demo.cluster import ClusterSettings, DemoCluster
from tests.harness.repository import ROOT
from tests.system.state.test_nodes_share import until_shared

pytestmark = pytest.mark.timeout(300)

KEYS = ROOT / "clients" / "go" / "testdata" / "master-keys.json"
CONFIG = {
    "state": {"merged_topic": True},
    "encryption": {"keys": str(KEYS), "key_spaces": ["patients"]},
}


@pytest.fixture
async def region(tmp_path):
    cluster = DemoCluster(ClusterSettings(("east",), tmp_path, node_count=2, node_config=CONFIG))
    try:
        await cluster.start()
        yield cluster.regions["east"]
    finally:
        await cluster.stop()


async def follow(entities, table, wanted):
    """Apply changes to a table until it is as wanted; return the last one's position."""
    async for change in entities:
        assert change.version > table.get(change.entity, (0, None))[0]
        table[change.entity] = change.version, change.document
        if {name: document for name, (_, document) in table.items() if document} == wanted:
            return change.position
    raise AssertionError("the watch ended")


async def test_a_watch_goes_on_at_another_node_and_misses_no_delete(region):
    first, second = region.nodes
    await until_shared(region.nodes, 2, 2)
    wanted, table = {f"vm-{number}": {"n": number} for number in range(12)}, {}
    async with Client(first.url) as before, Client(second.url) as after:
        for name, document in wanted.items():
            await before.put(name, document)
        await before.put("patients/1", {"name": "Ann", "city": "Ghent"})
        await before.patch("patients/1", {"/stay/ward": 4}, remove=["/city"])
        wanted["patients/1"] = {"name": "Ann", "stay": {"ward": 4}}
        async with contextlib.aclosing(before.watch(start="start")) as entities:
            position = await follow(entities, table, wanted)
            await first.stop()  # with the watch open
        await until_shared([second], 4)

        for number in range(6):
            await after.delete(f"vm-{number}")
            del wanted[f"vm-{number}"]
        arguments = ["patients/1", "--json", "--url", second.url]
        done = await asyncio.to_thread(CliRunner().invoke, erase, arguments)
        report = json.loads(done.stdout.splitlines()[-1])
        assert (report["readable"], report["unsearched"], done.exit_code) == ([], [], 0)
        del wanted["patients/1"]

        async with contextlib.aclosing(after.watch(start=position)) as entities:
            await follow(entities, table, wanted)
