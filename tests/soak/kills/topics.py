"""Reads topics as a stranger: confluent-kafka, `read_committed`, fastavro, the kept schemas."""

import functools
import hashlib
import json
from collections.abc import Iterator
from io import BytesIO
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
_PREVIEW: Final = "dwcp-preview"
_NOT_SHIPPED: Final = ("dwcp-reviewed-end", "dwcp-undo", "dwcp-undo-previewed")
_RECORD_KINDS: Final = ("StateChange", "StateBatch", "Amendment", "RulesSwitch")
_KEPT: Final = ROOT / "schemas" / "avro" / "history"


def read_state(bootstrap: str) -> list[StateRecord]:
    """Read a region's own state topic, without the marks of time that nodes write for ever."""
    records = []
    for partition, offset, record in _read(bootstrap, STATE):
        if _is_time_mark(content := _decode(record)):
            continue
        changes = _changes(content, record.timestamp)
        amendment = content if "steps" in content else None
        records.append(StateRecord(partition, offset, _digest(record), changes, amendment))
    return records


def read_replica(bootstrap: str) -> list[ReplicaRecord]:
    """Read a region's replica topic, without marks of time and previews of amendments."""
    records = []
    for partition, offset, record in _read(bootstrap, REPLICA):
        headers = dict(record.headers)
        if _PREVIEW in headers or _is_time_mark(_decode(record)):
            continue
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


def _decode(record: Content) -> Any:
    """Decode a record of a state topic, whichever kept schema it was written with."""
    value = record.value or b""
    schema = _by_fingerprint()[value[len(_MAGIC) : _HEADER_BYTES]]
    return fastavro.schemaless_reader(BytesIO(value[_HEADER_BYTES:]), schema, None)


def _is_time_mark(content: dict[str, Any]) -> bool:
    return content.get("changes") == []


def _changes(content: dict[str, Any], append_time_ms: int) -> list[Change]:
    changes = [content] if "operation" in content else content.get("changes", [])
    return [_change(change, append_time_ms, content.get("producer", "")) for change in changes]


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
    names = [path.name for kind in _RECORD_KINDS for path in _KEPT.glob(f"{kind}.*.avsc")]
    return dict(_schema(name) for name in names)


def _digest(record: Content) -> bytes:
    """Return what tells whether two records are equal: of key, value, time and headers."""
    shipped = (one for one in record.headers if one != _TIME_ONLY and one[0] not in _NOT_SHIPPED)
    record = record._replace(headers=tuple(shipped))
    return hashlib.blake2b(repr(record).encode(), digest_size=16).digest()


def _read(bootstrap: str, topic: str) -> Iterator[tuple[int, int, Content]]:
    for partition, records in StockKafka(bootstrap).read(topic).items():
        for offset, record in records.items():
            yield partition, offset, record
