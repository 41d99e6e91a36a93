"""HTTP writes on real nodes: behind a user's transaction, and repeated across releases."""

import asyncio
import os
from unittest.mock import patch

import pytest
from confluent_kafka import Producer

from dwcp.client.http import NodeAccess, get_lines, post_json
from dwcp.client.writes import write_changes
from streams.topics import STATE
from tests.harness.asking import until_document
from tests.harness.regions import running_regions
from tests.harness.releases import CURRENT, PREVIOUS, unpack_release

PARTITION_COUNT = 2


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    config = {"state": {"partition_count": PARTITION_COUNT}}
    with running_regions(tmp_path_factory.mktemp("regions"), node_config=config) as cluster:
        yield cluster


async def restart(region, release=CURRENT, *, is_killed=False):
    if is_killed:
        region.kill_node()
    await region.stop_node()
    with patch.dict(os.environ, release.env):
        await region.start_node()


def open_transaction(region):
    settings = {"transactional.id": "billing", "transaction.timeout.ms": 300_000}
    producer = Producer({"bootstrap.servers": region.broker.bootstrap, **settings})
    producer.init_transactions(60)
    producer.begin_transaction()
    for partition in range(PARTITION_COUNT):
        producer.produce(STATE, "{}", partition=partition)
    assert producer.flush(60) == 0
    return producer


@pytest.mark.parametrize("is_killed", [False, True])
async def test_the_later_write_wins_over_one_behind_an_open_transaction(cluster, is_killed):
    east, west = cluster.regions.values()
    entity = f"held-{is_killed}"
    producer = await asyncio.to_thread(open_transaction, east)
    await post_json(east.url, "/state", {"entity": entity, "document": {"step": 1, "n": 100}})
    await post_json(west.url, "/state", {"entity": entity, "patch": {"/step": 2}, "add": {"/n": 1}})
    await until_document(east, entity, {"step": 2, "n": 1})
    if is_killed:
        await restart(east, is_killed=True)

    await asyncio.to_thread(producer.abort_transaction, 60)

    for region in (east, west):
        await until_document(region, entity, {"step": 2, "n": 101})


async def test_each_release_finds_the_receipts_of_the_other(cluster, tmp_path):
    east = cluster.regions["east"]
    padding = {"patch": {"/text": "x" * 5_000}}  # each partition gets several records
    changes = [{"entity": f"vm-{number}", "add": {"/n": 1}, **padding} for number in range(60)]

    async def write(key, changes):
        return await write_changes(east.url, changes, NodeAccess(), key=key)

    new = await write("new", changes)
    await restart(east, unpack_release(PREVIOUS, tmp_path))
    assert (await write("new", changes))["stored"] == new["stored"]
    old = await write("old", changes)
    await restart(east, is_killed=True)

    assert (await write("new", changes[::-2]))["stored"] == new["stored"][::-2]
    repeat = await write("old", changes)
    assert repeat["stored"] == old["stored"]
    lines = get_lines(east.url, "/state", {"prefix": "vm-", "token": repeat["token"]})
    assert [line["document"]["n"] async for line in lines] == [2] * len(changes)
