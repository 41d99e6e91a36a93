"""Reads topics as a stranger: confluent-kafka, `read_committed`, fastavro, the kept schemas."""

import functools
import hashlib
import json
from collections.abc import Iterator
from io import BytesIO
from pathlib import Path
from typing import Any, Final

import fastavro
from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaError,
    KafkaException,
    Message,
    TopicPartition,
)

from tests.harness.oracles.history import Change, ReplicaRecord, StateRecord
from tests.harness.repository import ROOT
from tests.harness.waiting import wait_until

STATE: Final = "dwcp.state"
REPLICA: Final = "dwcp.replica.state"
_MAGIC: Final = b"\xc3\x01"
_HEADER_BYTES: Final = 10
_ORIGIN: Final = ("dwcp-origin-region", "dwcp-origin-partition", "dwcp-origin-offset")
_POLL_S: Final = 10.0
_PATIENCE_S: Final = 60.0
_KEPT: Final = ROOT / "schemas" / "avro" / "history"


def read_state(bootstrap: str) -> list[StateRecord]:
    """Read a region's own state topic, without the marks of time that nodes write for ever."""
    records = []
    for message in read_all(bootstrap, STATE):
        changes = decode(message.value() or b"", message.timestamp()[1])
        if changes:
            digest = digest_of(message, headers_of(message))
            records.append(StateRecord(message.partition(), message.offset(), digest, changes))
    return records


def read_replica(bootstrap: str) -> list[ReplicaRecord]:
    """Read a region's replica topic, without marks of time."""
    records = []
    for message in read_all(bootstrap, REPLICA):
        if not decode(message.value() or b"", message.timestamp()[1]):
            continue
        headers = headers_of(message)
        named = dict(headers)
        region, partition, offset = (named.get(name, b"").decode() for name in _ORIGIN)
        origin = (region, int(partition or -1), int(offset or -1))
        rest = [header for header in headers if header[0] not in _ORIGIN]
        digest = digest_of(message, rest)
        records.append(ReplicaRecord(message.partition(), message.offset(), digest, origin))
    return records


def encode(change: dict[str, Any]) -> bytes:
    """Encode a `StateChange` as any Avro library would; the oldest kept schema will always do."""
    name, fingerprint = "StateChange.1.avsc", _schema("StateChange.1.avsc")[0]
    out = BytesIO()
    fastavro.schemaless_writer(out, _schema(name)[1], change)
    return _MAGIC + fingerprint + out.getvalue()


def decode(value: bytes, append_time_ms: int) -> list[Change]:
    """Decode a record of a state topic, whichever kept schema it was written with."""
    schema = _by_fingerprint()[value[len(_MAGIC) : _HEADER_BYTES]]
    record: Any = fastavro.schemaless_reader(BytesIO(value[_HEADER_BYTES:]), schema, None)
    changes = record.get("changes", [record])
    producer = record.get("producer", "")
    return [_change(change, append_time_ms, producer) for change in changes]


def _change(change: dict[str, Any], append_time_ms: int, producer: str) -> Change:
    fields = [(d["path"], d["operation"] == "remove", _value(d["value"])) for d in change["deltas"]]
    token = next((value for path, _, value in fields if path == "/token"), "")
    if change["document"] is not None:
        token = json.loads(change["document"]).get("token", "")
    elif change["operation"] == "delete" and change["change_id"].startswith("w:"):
        token = change["change_id"]
    stamp, base = change["hybrid_timestamp"], change["base_version"]
    is_chained = change["operation"] == "patch" and base is not None
    return Change(
        token,
        "chained" if is_chained else change["operation"],
        change["entity_id"],
        change["entity_type"],
        change["document"],
        fields,
        append_time_ms << 16 if stamp is None else stamp,
        producer,
        base,
    )


def _value(value: Any) -> Any:
    return json.loads(value["json"]) if isinstance(value, dict) else value


@functools.cache
def _schema(name: str) -> tuple[bytes, Any]:
    schema = fastavro.parse_schema(json.loads((_KEPT / name).read_text()))
    form = fastavro.schema.to_parsing_canonical_form(schema)
    return bytes.fromhex(fastavro.schema.fingerprint(form, "CRC-64-AVRO")), schema


@functools.cache
def _by_fingerprint() -> dict[bytes, Any]:
    names = [path.name for path in Path(_KEPT).glob("State*.avsc")]
    return dict(_schema(name) for name in names)


def headers_of(message: Message) -> list[tuple[str, bytes]]:
    """Return a record's headers."""
    return [(name, value or b"") for name, value in message.headers() or ()]


def digest_of(message: Message, headers: list[tuple[str, bytes]]) -> bytes:
    """Return what tells whether two records are equal: of key, value, time and headers."""
    text = repr((message.key(), message.value(), message.timestamp()[1], headers))
    return hashlib.blake2b(text.encode(), digest_size=16).digest()


def read_all(
    bootstrap: str, topic: str, isolation: str = "read_committed", *, is_live: bool = False
) -> Iterator[Message]:
    """Yield all records that a reader gets, partition by partition, in order.

    Leaders may move meanwhile. Of a topic that `is_live`, about the records that it holds now,
    as a reader seldom meets its end; such a read does not wait for a leader.
    """
    consumer = Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": "nobody",
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "isolation.level": isolation,
            "auto.offset.reset": "error",
            "log_level": 0,
        }
    )
    patience_s = _POLL_S if is_live else _PATIENCE_S
    try:
        ends = _end_offsets(consumer, topic, 0.0 if is_live else patience_s)
        found: dict[int, list[Message]] = {partition: [] for partition in ends}
        # All at once: each assignment takes librdkafka a second.
        consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in ends])
        unread = set(found)
        while unread:
            message = consumer.poll(patience_s)
            if message is None:
                raise KafkaException(f"{topic}: nothing for {patience_s:g} s")
            error = message.error()
            if error is None:
                found[message.partition()].append(message)
            elif error.code() != KafkaError._PARTITION_EOF:
                raise KafkaException(error)
            # A new leader reports EOF too early, until its high watermark has caught up.
            if (is_live or error is not None) and message.offset() >= ends[message.partition()]:
                unread.discard(message.partition())
    finally:
        consumer.close()
    for partition in sorted(found):
        yield from found[partition]


def _end_offsets(consumer: Consumer, topic: str, patience_s: float) -> dict[int, int]:
    """Ask again while a leader changes: librdkafka does not retry a query of watermarks."""
    ends: dict[int, int] = {}
    failures: list[KafkaException] = []

    def are_known() -> bool:
        try:
            for partition in consumer.list_topics(topic, _POLL_S).topics[topic].partitions:
                if partition not in ends:
                    place = TopicPartition(topic, partition)
                    _, ends[partition] = consumer.get_watermark_offsets(place, timeout=_POLL_S)
        except KafkaException as error:
            failures.append(error)
            return False
        return True

    try:
        wait_until(are_known, patience_s, f"the end offsets of {topic}")
    except TimeoutError:
        raise failures[-1] from None
    return ends
