"""What programs of 0.4.0 rely on."""

import asyncio
import json

import pytest
from click.testing import CliRunner

from connectors.log import NewRecord
from connectors.memory import MemoryLog
from dwcp.cli import main
from schemas.amendments import SWITCH
from schemas.field_writes import insert_member
from streams import topics
from streams.state.records.replication import Origin, origin_headers
from tests.harness.events import patch
from tests.harness.events import put as put_event
from tests.harness.simulated import topology
from tests.harness.simulated.topology import simulated
from tests.harness.simulated.web_region import WebRegion
from tests.harness.web_node import hear


@pytest.mark.parametrize("key", [None, "once"])
@pytest.mark.parametrize(
    ("change", "changed"),
    [
        ({"add": {"/n": 1}}, {"n": 6}),
        ({"insert": {"/s": [3]}}, {"s": [1, 2, 3]}),
        ({"discard": {"/tags": [2]}}, {"tags": []}),
        ({"concurrent": {"/s": 3}}, {"s": [3]}),
        ({"ttl_s": 90}, {}),
    ],
)
async def test_a_write_with_another_regions_token_counts_during_a_cut(change, changed, key):
    async with WebRegion() as region:
        partition = region.partition_of("e")
        owner = region.owner(partition)
        switch = NewRecord(None, SWITCH, origin_headers(Origin("us-east", partition, 0)))
        await owner.log.append(topics.REPLICA, partition, [switch])
        await asyncio.sleep(1)
        await hear(owner, 1, put_event("e", "{}", hybrid_timestamp=None), ago_s=30)
        body = {"entity": "e", "token": f"{partition}.us-east.4"} | change
        headers = {"Idempotency-Key": key} if key else {}

        status, _ = await region.other(partition).post("/state", body, headers)
        read = {"n": 5, "s": [1, 2]}
        await hear(owner, 2, put_event("e", json.dumps(read), hybrid_timestamp=None), ago_s=20)
        await hear(owner, 3, patch("e", insert_member("/tags", 2), hybrid_timestamp=None), ago_s=20)

        assert status == 200
        assert await region.document("e") == read | {"tags": [2]} | changed


async def test_a_cut_delays_only_the_first_add():
    async with WebRegion() as region, asyncio.timeout(7):
        owner = region.nodes[0]
        for name in "abcdefghijkl":
            partition = region.partition_of(name)
            if region.owner(partition) is owner:
                body = {"entity": name, "add": {"/n": 1}, "token": f"{partition}.us-east.1"}
                assert (await owner.post("/state", body))[0] == 200


async def switched_pair():
    """`b` has `fallback.kafka` for `a`."""
    federation = await topology.federate(["ab"], 1)
    federation["b"].reads_kafka_of = ("a",)
    await federation.start()
    await federation.sleep(5)
    return federation


async def produce(region, *changes):
    records = [NewRecord(b"e", json.dumps({"entity": "e"} | one).encode()) for one in changes]
    await MemoryLog(region.cluster).append(topics.STATE, 0, records)


@simulated
async def test_the_fallback_copies_plain_changes_of_a_region_without_a_node():
    federation = await switched_pair()
    federation.kill("a")

    await produce(federation["a"], {"document": {"n": 1}}, {"add": {"/n": 1}, "patch": {"/x": 1}})
    await federation.sleep(40)

    assert federation["b"].node.manager.view.store.get("e").materialise() == {"n": 2, "x": 1}


@simulated
async def test_a_reader_of_the_replica_topic_that_skips_duplicates_gets_the_origins_log():
    federation = await switched_pair()
    await produce(federation["a"], {"document": {"disks": [1]}}, {"patch": {"/disks/0": 2}})
    await federation.sleep(3.5)

    values, next_offset = [], 0
    for record in federation["b"].records(topics.REPLICA):
        if (offset := int(dict(record.headers)["dwcp-origin-offset"])) >= next_offset:
            values.append(record.value)
            next_offset = offset + 1

    assert values == [record.value for record in federation["a"].records(topics.STATE)]


@pytest.mark.parametrize("readers", [[[1], [2], []], [[1, 2], [3], [3], []]])
def test_tasks_that_wait_for_each_other_share_a_nodes_memory(tmp_path, readers):
    tasks = [{"name": str(at), "memory_bytes": 6 << 30} for at in range(len(readers))]
    files = [
        {"name": f"of-{writer}", "size_bytes": 1, "writer": writer, "readers": its_readers}
        for writer, its_readers in enumerate(readers)
    ]
    nodes = [{"name": name, "region": "eu", "memory_bytes": 8 << 30} for name in "ab"]
    path = tmp_path / "nodes.json"
    path.write_text(json.dumps({"nodes": nodes}))

    command = ["place", "--input", "-", "--regions", "eu", "--nodes", str(path), "--json"]
    done = CliRunner().invoke(main, command, input=json.dumps({"tasks": tasks, "files": files}))

    assert done.exit_code == 0
    assert len(json.loads(done.stdout.splitlines()[-1])["nodes"]) == len(tasks)
