"""Reads topics as a stranger: confluent-kafka, `read_committed`, fastavro, the kept schemas."""

import functools
import hashlib
import json
from collections.abc import Iterator
from io import BytesIO
from pathlib import Path
from typing import Any, Final

import fastavro

from tests.harness.oracles.history import Change, ReplicaRecord, StateRecord
from tests.harness.repository import ROOT
from tests.harness.stock import Content, StockKafka

STATE: Final = "dwcp.state"
REPLICA: Final = "dwcp.replica.state"
_MAGIC: Final = b"\xc3\x01"
_HEADER_BYTES: Final = 10
_ORIGIN: Final = ("dwcp-origin-region", "dwcp-origin-partition", "dwcp-origin-offset")
_GAP: Final = "dwcp-origin-gap"  # after a transaction marker, such as one that a node restores
_TIME_ONLY: Final = ("dwcp-mark", b"t")  # a producer's time mark gets it on its way
_KEPT: Final = ROOT / "schemas" / "avro" / "history"


def read_state(bootstrap: str) -> list[StateRecord]:
    """Read a region's own state topic, without the marks of time that nodes write for ever."""
    records = []
    for partition, offset, record in _read(bootstrap, STATE):
        if changes := decode(record.value or b"", record.timestamp):
            records.append(StateRecord(partition, offset, _digest(record), changes))
    return records


def read_replica(bootstrap: str) -> list[ReplicaRecord]:
    """Read a region's replica topic, without marks of time."""
    records = []
    for partition, offset, record in _read(bootstrap, REPLICA):
        if not decode(record.value or b"", record.timestamp):
            continue
        headers = dict(record.headers)
        region, *place = (headers.get(name, b"").decode() for name in _ORIGIN)
        origin = (region, *(int(number or -1) for number in place))
        rest = tuple(header for header in record.headers if header[0] not in (*_ORIGIN, _GAP))
        digest = _digest(record._replace(headers=rest))
        records.append(ReplicaRecord(partition, offset, digest, origin))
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


def _digest(record: Content) -> bytes:
    """Return what tells whether two records are equal: of key, value, time and headers."""
    record = record._replace(headers=tuple(one for one in record.headers if one != _TIME_ONLY))
    return hashlib.blake2b(repr(record).encode(), digest_size=16).digest()


def _read(bootstrap: str, topic: str) -> Iterator[tuple[int, int, Content]]:
    for partition, records in StockKafka(bootstrap).read(topic).items():
        for offset, record in records.items():
            yield partition, offset, record
