"""Reads changes into a table, and prints the CPU seconds that this took.

    python readers.py floor|quix BOOTSTRAP TOPIC RECORDS

The floor is confluent-kafka, fastavro or `json`, and a dict. Quix Streams keeps the table in
RocksDB with a changelog, and commits every 0.2 s. Neither merges, replicates or publishes.
This file also runs in Quix Streams' environment, so it imports nothing of DWCP.
"""

import io
import json
import sys
import tempfile
import time
import warnings
from collections.abc import Callable
from pathlib import Path
from typing import Any

import fastavro
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from fastavro.schema import fingerprint, to_parsing_canonical_form

HEADER_BYTES = 10
TIMEOUT_S = 60


def _schemas() -> dict[bytes, Any]:
    paths = (Path(__file__).parents[2] / "schemas" / "avro" / "history").glob("State*.avsc")
    parsed = [fastavro.parse_schema(json.loads(path.read_text())) for path in paths]
    return {
        bytes.fromhex(
            "c301" + fingerprint(to_parsing_canonical_form(schema), "CRC-64-AVRO")
        ): schema
        for schema in parsed
    }


SCHEMAS = _schemas()


def store(value: bytes, get: Callable[[str, Any], Any], put: Callable[[str, Any], None]) -> None:
    """Write a record's changes into a table."""
    schema = SCHEMAS.get(value[:HEADER_BYTES])
    if schema is None:
        change = json.loads(value)
        put(change["entity"], change["document"])
        return
    event = fastavro.schemaless_reader(io.BytesIO(value[HEADER_BYTES:]), schema)
    for change in event.get("changes") or (event,):
        if change["document"] is not None:
            put(change["entity_id"], change["document"])
        for delta in change["deltas"]:
            key = change["entity_id"] + delta["path"]
            put(key, delta["value"] + (get(key, 0) if delta["operation"] == "add" else 0))


def floor(bootstrap: str, topic: str, record_count: int) -> float:
    """Read into a dict."""
    settings = {"group.id": "floor", "enable.auto.commit": False, "fetch.queue.backoff.ms": 10}
    consumer = Consumer({"bootstrap.servers": bootstrap, **settings})
    partitions = consumer.list_topics(topic, timeout=TIMEOUT_S).topics[topic].partitions
    table: dict[str, Any] = {}
    get, put = table.get, table.__setitem__
    began_s = time.process_time()
    consumer.assign([TopicPartition(topic, number, OFFSET_BEGINNING) for number in partitions])
    while record_count:
        records = consumer.consume(min(record_count, 1_000), TIMEOUT_S)
        assert records, f"{record_count:,} records are missing"
        for record in records:
            store(record.value(), get, put)
        record_count -= len(records)
    cpu_s = time.process_time() - began_s
    consumer.close()
    return cpu_s


def quix(bootstrap: str, topic: str, record_count: int) -> float:
    """Read into Quix Streams' state, from the first record until the last commit."""
    with warnings.catch_warnings(record=True):  # its dependencies' deprecations
        from quixstreams import Application  # noqa: PLC0415 - only its own environment has it

    began_s, left_count = 0.0, record_count

    def update(value: bytes, state: Any) -> None:
        nonlocal began_s, left_count
        began_s = began_s or time.process_time()
        left_count -= 1
        store(value, state.get, state.set)

    with tempfile.TemporaryDirectory(prefix="dwcp-quix-") as folder:
        app = Application(
            bootstrap,
            consumer_group=f"quix-{topic}",
            auto_offset_reset="earliest",
            commit_interval=0.2,
            state_dir=folder,
            loglevel="WARNING",
        )
        app.dataframe(app.topic(topic, value_deserializer="bytes")).update(update, stateful=True)
        app.run(count=record_count, timeout=TIMEOUT_S, collect=False)
        assert not left_count, f"{left_count:,} records are missing"
        return time.process_time() - began_s


if __name__ == "__main__":
    print({"floor": floor, "quix": quix}[sys.argv[1]](sys.argv[2], sys.argv[3], int(sys.argv[4])))
