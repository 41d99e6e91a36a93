"""A node on real Kafka places a graph, and `dwcp balance` moves tasks when told to."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from connectors.embedded.broker import KafkaBroker
from connectors.kafka.log import KafkaLog
from connectors.log import NewRecord
from dwcp.cli import main
from dwcp.demo.node import NodeProcess
from schemas.registry import encode_event
from streams import topics
from streams.placement.agent import newest_events, write_placement
from tests.harness.kafka import free_port
from tests.harness.waiting import until

pytestmark = pytest.mark.timeout(240)

GRAPH = {
    "name": "shop",
    "tasks": [{"name": name} for name in ("web", "cache", "logs", "store")],
    "files": [
        {"name": "hits", "size_bytes": 10**9, "writer": "cache", "readers": ["web"]},
        {"name": "lines", "size_bytes": 10**9, "writer": "logs", "readers": ["store"]},
    ],
}


async def balance(bootstrap: str, *arguments: str) -> dict[str, Any]:
    command = ["balance", "--bootstrap", bootstrap, "--json", *arguments]
    done = await asyncio.to_thread(CliRunner().invoke, main, command)
    found: dict[str, Any] = json.loads(done.stdout.splitlines()[-1])
    return found


async def test_a_node_places_what_is_written_and_an_operator_balances(
    kafka_broker: KafkaBroker, tmp_path: Path
) -> None:
    log = KafkaLog({"bootstrap_servers": kafka_broker.bootstrap})
    node = NodeProcess("ams-1", tmp_path / "node")
    config = {
        "region": "ams",
        "kafka": {"bootstrap": kafka_broker.bootstrap},
        "state": {"partition_count": 1},
        "peers": {"iad": f"127.0.0.1:{free_port()}"},  # nobody is there
        "link": {"plain": True},
    }

    async def placed() -> dict[str, Any]:
        return (await newest_events(log, topics.PLACEMENTS, "Placement")).get("shop", {})

    async def is_placed() -> bool:
        return bool(await placed())

    try:
        await node.start(config)
        await log.append(topics.TASKS, 0, [NewRecord(b"shop", encode_event("TaskGraph", GRAPH))])
        await until(is_placed, 90, "a placement")
        found = await placed()
        assert found["cross_bytes"] == 0
        assert set(found["assignment"].values()) == {"ams", "iad"}
        await node.stop()

        torn = found["assignment"] | {"web": found["assignment"]["store"]}
        await write_placement(log, found | {"assignment": torn})
        (proposed,) = (await balance(kafka_broker.bootstrap))["graphs"]
        assert [move["task"] for move in proposed["moves"]] == ["web"]
        assert (await placed())["assignment"] == torn
        (moved,) = (await balance(kafka_broker.bootstrap, "--graph", "shop", "--yes"))["graphs"]
        assert moved["is_moved"]
        assert (await placed())["assignment"] == found["assignment"]
        assert "placed graphs: shop" in str(
            await balance(kafka_broker.bootstrap, "--graph", "moon")
        )
    finally:
        await node.stop()
        await log.close()
