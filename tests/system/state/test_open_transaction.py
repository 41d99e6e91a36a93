"""A stock producer leaves a transaction open in `dwcp.state`."""

import asyncio
import json

import pytest
from confluent_kafka import Producer

from dwcp.client.http import get_json, get_text, post_json
from schemas.errors import NodeError
from schemas.partitioning import partition_of
from streams.topics import STATE
from tests.harness.asking import shown, until_document

ENTITY = "held/1"
PARTITION = partition_of(ENTITY, 4)


def cause(status, module):
    return status["modules"][module]["cause"]


def open_transaction(producer):
    producer.init_transactions(60)
    producer.begin_transaction()
    value = json.dumps({"entity": ENTITY, "document": {"by": "transaction"}})
    producer.produce(STATE, value, ENTITY, partition=PARTITION)
    assert producer.flush(60) == 0


@pytest.mark.long("kafka/test_kafka_log.py and simulation/network/test_decided_writes.py")
async def test_both_regions_say_what_holds_a_partition_back(east, west):
    producer = Producer(
        {
            "bootstrap.servers": east.broker.bootstrap,
            "transactional.id": "billing",
            "transaction.timeout.ms": 300_000,
        }
    )
    await asyncio.to_thread(open_transaction, producer)
    try:
        written = await post_json(
            east.url, "/state", {"entity": ENTITY, "document": {"by": "http"}}
        )
        status = await shown(
            east.url, "/status", lambda status: "'billing'" in cause(status, "state")
        )
        (row,) = status["open_transactions"]
        assert (row["partition"], row["state"]) == (PARTITION, "held_back")
        assert f"{STATE}/{PARTITION} from offset {row['offset']} " in cause(status, "state")
        assert f"of producer {row['producer_id']} " in cause(status, "state")
        assert status["lag"]["east"] >= 2
        metrics = await get_text(east.url, "/metrics")
        assert f'dwcp_open_transaction_seconds{{partition="{PARTITION}"}} 0.0' not in metrics
        assert f'dwcp_open_transaction_seconds{{partition="{PARTITION}"}}' in metrics
        await shown(
            west.url, "/status", lambda status: "open transaction may" in cause(status, "links")
        )
        for region in (east, west):
            with pytest.raises(NodeError, match=r"from east .* Cause: .*an open transaction"):
                await get_json(
                    region.url, f"/state/{ENTITY}?token={written['token']}&on_stale=fail"
                )
    finally:
        await asyncio.to_thread(producer.abort_transaction, 60)

    await until_document(west, ENTITY, {"by": "http"})
    await shown(east.url, "/status", lambda status: not status["open_transactions"])
    await shown(west.url, "/status", lambda status: not cause(status, "links"))
