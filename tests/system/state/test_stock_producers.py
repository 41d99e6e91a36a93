"""Stock producers write at their defaults, while nodes are killed and a partition is added."""

import asyncio
import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from connectors.embedded.jars import ensure_jars
from dwcp.client.http import get_json
from schemas.errors import NodeError
from streams import topics
from tests.harness.asking import shown, until_document
from tests.harness.regions import running_regions
from tests.harness.stock import StockKafka

FOLDER = Path(__file__).parents[2] / "harness" / "stock_producers"
ENTITY_IDS = [f"vm-{number}" for number in range(12)]
STEPS = 40  # in each of two runs of the producers


def command(client, folder):
    if client in ("confluent-kafka", "aiokafka"):
        return [sys.executable, FOLDER / "produce_lines.py", client]
    program = {"java": "java", "sarama": "go"}[client]
    if shutil.which(program) is None:
        pytest.skip(f"there is no {program} on this machine")
    if client == "java":
        return ["java", "-cp", ":".join(map(str, ensure_jars())), FOLDER / "ProduceLines.java"]
    build = ["go", "build", "-buildvcs=false", "-o", folder / client]
    subprocess.run(build, cwd=FOLDER / client, check=True)
    return [folder / client]


async def produce(words, client, regions, steps, halfway):
    east, west = regions.regions.values()
    process = await asyncio.create_subprocess_exec(
        *words, east.broker.bootstrap, stdin=subprocess.PIPE
    )

    def has_begun(answer):
        return answer["document"].get(client) == steps.start

    for step in steps:
        for entity_id in ENTITY_IDS:
            change = {"entity": entity_id, "add": {"/n": 1}, "patch": {f"/{client}": step}}
            process.stdin.write(f"{entity_id}\t{json.dumps(change)}\n".encode())
        if step == steps.start:
            await shown(west.url, f"/state/{ENTITY_IDS[0]}", has_begun, refusals=NodeError)
        if step == steps.start + STEPS // 2:
            await halfway.wait()
        await get_json(west.url, "/status")  # spreads the changes over several transactions
    process.stdin.close()
    assert await process.wait() == 0


@pytest.mark.parametrize(
    "clients",
    [
        ("confluent-kafka", "aiokafka"),
        # The case above has both kinds of partitioner.
        pytest.param(("confluent-kafka", "aiokafka", "java", "sarama"), marks=pytest.mark.long),
    ],
    ids="+".join,
)
async def test_counters_end_exact_in_both_regions_without_a_dead_letter(tmp_path, clients):
    commands = {client: command(client, tmp_path) for client in clients}
    node_count = len(clients) // 2
    with running_regions(tmp_path, node_count=node_count) as regions:
        east = regions.regions["east"]
        bootstrap = east.broker.bootstrap

        async def kill(number, halfway):
            await halfway.wait()
            east.nodes[number].kill()
            await east.nodes[number].process.wait()
            await east.start_node(number)

        for run in range(2):
            halfway = asyncio.Barrier(len(clients) + 1)
            steps = range(run * STEPS, (run + 1) * STEPS)
            await asyncio.gather(
                kill(run % node_count, halfway),
                *(produce(commands[c], c, regions, steps, halfway) for c in clients),
            )
            if run == 0:
                StockKafka(bootstrap).grow(topics.STATE, 5)

        expected = {"n": 2 * STEPS * len(clients), **dict.fromkeys(clients, 2 * STEPS - 1)}
        for region in regions.regions.values():
            for entity_id in ENTITY_IDS:
                await until_document(region, entity_id, expected)
            assert StockKafka(region.broker.bootstrap).values(topics.DEADLETTER) == []
        assert StockKafka(bootstrap).values(topics.STATE, partition=4)
        await shown(east.url, "/status", lambda status: status["health"] == "ok")
