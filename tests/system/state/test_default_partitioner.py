"""confluent-kafka at its defaults writes beside HTTP, in a region of two nodes."""

import asyncio
import json
import zlib
from itertools import count, islice

import aiohttp
import pytest
from confluent_kafka import Producer

from schemas.partitioning import partition_of
from streams.topics import STATE
from tests.harness.asking import until_document
from tests.harness.regions import running_regions

TRIALS = 20


def misplaced_ids(prefix):
    names = (f"{prefix}-{number}" for number in count())
    return islice((n for n in names if zlib.crc32(n.encode()) % 4 != partition_of(n, 4)), TRIALS)


@pytest.mark.long("simulation/test_misplaced_order.py")
async def test_a_write_that_follows_its_change_counts_after_it(tmp_path):
    def produce(entity, **change):
        producer.produce(STATE, json.dumps({"entity": entity, **change}), entity)
        assert producer.flush(60) == 0

    async def post(entity, headers=None, **change):
        body = {"entity": entity, **change}
        async with http.post(f"{east.url}/state", json=body, headers=headers) as answer:
            return answer.status

    with running_regions(tmp_path, node_count=2) as cluster:
        east, west = cluster.regions["east"], cluster.regions["west"]
        producer = Producer({"bootstrap.servers": east.broker.bootstrap})
        async with aiohttp.ClientSession() as http:
            for entity in misplaced_ids("counter"):
                assert await post(entity, add={"/n": 7}) == 200
                await asyncio.to_thread(produce, entity, document={"n": 0})
                assert await post(entity, add={"/n": 1}) == 200
            for entity in misplaced_ids("guarded"):
                assert await post(entity, document={"v": 1}) == 200
                await until_document(east, entity, {"v": 1})
                async with http.get(f"{east.url}/state/{entity}") as answer:
                    outdated = {"If-Match": answer.headers["ETag"]}
                await asyncio.to_thread(produce, entity, document={"v": 2})
                assert await post(entity, outdated, document={"v": 3}) == 412

        for region in (east, west):
            for entity in misplaced_ids("counter"):
                await until_document(region, entity, {"n": 1})
            for entity in misplaced_ids("guarded"):
                await until_document(region, entity, {"v": 2})
