"""Avro schemas by name and by fingerprint; records to bytes and back.

Layout of an event (Avro 1.11, "Single-object encoding"):

======  =====  ==========================================================
offset  bytes  meaning
======  =====  ==========================================================
0       2      C3 01
2       8      CRC-64-AVRO fingerprint of the writer's schema, little-endian
10      n      Avro binary
======  =====  ==========================================================

The files `avro/dwcp.<Name>.avsc` are the truth. `avro/history/<Name>.<version>.avsc` keeps every
version that was ever written to a topic; all of them can be read. Changes that only set and remove
fields are still written by the first version, so that nodes of every age read them. Likewise, a
snapshot has a newer version only once it needs merge rules 2, or while its key-spaces have
different version vectors: releases before those features must not read it then.
"""

import functools
import io
import json
import re
from collections.abc import Callable
from importlib import resources
from pathlib import Path
from typing import Any, Final

import fastavro
from fastavro.schema import fingerprint, load_schema, parse_schema, to_parsing_canonical_form

from schemas.capabilities import capabilities_in, restrict
from schemas.errors import MalformedEventError, UnknownSchemaError
from schemas.kernel import reference
from schemas.kernel.layout import Layout, layout_of
from schemas.kernel.selection import kernel

Record = dict[str, Any]

MAGIC: Final = b"\xc3\x01"
HEADER_BYTES: Final = 10
FOLDER: Final = Path(str(resources.files("schemas"))) / "avro"

_LAYOUTS_MAX: Final = 2_048
_layouts: Final[dict[int, Layout]] = {}  # by the id of a schema, which its layout keeps alive

# What fastavro raises on bytes that are not what they claim to be. Not `MemoryError`: it
# allocates only for bytes that are there, and a good record must not be refused in one region.
DECODE_ERRORS: Final = (
    EOFError,
    IndexError,
    KeyError,
    OverflowError,
    RecursionError,
    StopIteration,
    TypeError,
    ValueError,
)


@functools.cache
def schema(name: str) -> Any:
    """Return the parsed current schema of `name`, for example `StateChange`."""
    return load_schema(FOLDER / f"dwcp.{name}.avsc")


def fingerprint_of(parsed: Any) -> bytes:
    """Return the 8 bytes that name a schema in an event's header."""
    return bytes.fromhex(fingerprint(to_parsing_canonical_form(parsed), "CRC-64-AVRO"))


@functools.cache
def event_header(name: str) -> bytes:
    """Return the 10 bytes that begin every event written with the current schema of `name`."""
    return MAGIC + fingerprint_of(schema(name))


# Readers allow for a missing `seen`, `switches`, `plain` or `parts`: resolving doubles the time.
_READ_AS_WRITTEN: Final = frozenset({"StateChange", "StateBatch"})
_BUCKET_WITHOUT_SWITCHES: Final = 3
_BUCKET_WITHOUT_PARTS: Final = 4
_REGISTER_OPERATIONS: Final = frozenset({"set", "remove"})


@functools.cache
def _kept_version(name: str, number: int) -> tuple[bytes, Any]:
    """Return header and schema of an earlier version of an event."""
    parsed = parse_schema(json.loads((FOLDER / "history" / f"{name}.{number}.avsc").read_text()))
    return MAGIC + fingerprint_of(parsed), parsed


def kept_header(name: str, number: int) -> bytes:
    """Return the 10 bytes that begin every event of a numbered version."""
    return _kept_version(name, number)[0]


def _version_for(name: str, record: Record) -> tuple[bytes, Any]:
    """Return header and schema of the version that the most releases can read."""
    if name in _READ_AS_WRITTEN:
        changes = record["changes"] if name == "StateBatch" else (record,)
        deltas = (delta for change in changes for delta in change["deltas"])
        if all(delta["operation"] in _REGISTER_OPERATIONS for delta in deltas):
            return _kept_version(name, 1)
    elif name == "SnapshotBucket" and not record.get("parts"):
        number = _BUCKET_WITHOUT_PARTS if record.get("switches") else _BUCKET_WITHOUT_SWITCHES
        return _kept_version(name, number)
    return event_header(name), schema(name)


@functools.cache
def written() -> dict[bytes, tuple[str, Any, Any]]:
    """Map each known header to (name, writer's schema, reader's schema or None when not needed)."""
    known: dict[bytes, tuple[str, Any, Any]] = {}
    for path in sorted((FOLDER / "history").glob("*.avsc")):
        match = re.fullmatch(r"(\w+)\.(\d+)\.avsc", path.name)
        assert match is not None, f"{path.name} is not <Name>.<version>.avsc"
        name = match[1]
        writer = parse_schema(json.loads(path.read_text()))
        header = MAGIC + fingerprint_of(writer)
        is_current = header == event_header(name) or name in _READ_AS_WRITTEN
        is_current |= name == "SnapshotBucket" and int(match[2]) >= _BUCKET_WITHOUT_SWITCHES
        known[header] = (name, writer, None if is_current else schema(name))
    return known


@functools.cache
def change_headers() -> frozenset[bytes]:
    """Return the header of each version of `StateChange` and `StateBatch`."""
    return frozenset(header for header, (name, *_) in written().items() if name in _READ_AS_WRITTEN)


@functools.lru_cache(maxsize=1_024)
def wire_schema(name: str, capabilities: frozenset[str]) -> Any:
    """Return the schema of a message in a session with these capabilities."""
    current = schema(name)
    if capabilities.issuperset(capabilities_in(current)):
        return current
    return restrict(current, capabilities)


def encode_bare(
    name: str, record: Record, capabilities: frozenset[str] = frozenset(), *, prefix: bytes = b""
) -> bytes:
    """Encode a record without header, leaving out the fields of other capabilities.

    Adding the `prefix` afterwards would copy all of a large record.
    """
    return _encode(wire_schema(name, capabilities), prefix, record)


def decode_bare(
    name: str, data: bytes, capabilities: frozenset[str] = frozenset(), *, start: int = 0
) -> Record:
    """Decode what `encode_bare` made, from `start` on; fields left out get their defaults.

    Raises:
        MalformedEventError: The bytes are not exactly one such record.
    """
    writer, reader = wire_schema(name, capabilities), schema(name)
    return _decode(name, data, start, writer, None if writer is reader else reader)


def encode_event(name: str, record: Record) -> bytes:
    """Encode an event with its single-object header."""
    header, parsed = _version_for(name, record)
    return _encode(parsed, header, record)


@functools.cache
def event_encoder(name: str) -> Callable[[Record], bytes]:
    """Return a quicker `encode_event`, for an event that only its current schema writes."""
    layout, header = _layout(schema(name)), event_header(name)
    return lambda record: kernel.write(layout, header, record) or encode_event(name, record)


def decode_event(data: bytes) -> tuple[str, Record]:
    """Decode an event of any version ever written.

    Returns:
        The schema's name and the record, by the current schema.

    Raises:
        MalformedEventError: No single-object header, or bytes that do not decode.
        UnknownSchemaError: A fingerprint that no kept schema has.
    """
    return kernel.read_event(_unresolved_layouts(), data) or _decode_event(data)


@functools.cache
def _unresolved_layouts() -> dict[bytes, tuple[str, Layout]]:
    """Return the name and layout of each event that is read as it was written, by its header."""
    return {
        header: (name, _layout(writer))
        for header, (name, writer, reader) in written().items()
        if reader is None
    }


def _decode_event(data: bytes) -> tuple[str, Record]:
    header = data[:HEADER_BYTES]
    found = written().get(header)
    if found is None:
        if len(data) < HEADER_BYTES or not data.startswith(MAGIC):
            start = data[:16].hex(" ")
            raise MalformedEventError(
                f"the record begins with [{start}], not with the Avro single-object header "
                f"[c3 01 <fingerprint>]: produce StateChange or StateBatch"
            )
        raise UnknownSchemaError(
            f"schema fingerprint {header[2:].hex()} is not known here: upgrade this node, or "
            f"produce with a schema from schemas/avro/history"
        )
    name, writer, reader = found
    return name, _decode(name, data, HEADER_BYTES, writer, reader)


def _layout(parsed: Any) -> Layout:
    layout = _layouts.get(id(parsed))
    if layout is None:
        if len(_layouts) >= _LAYOUTS_MAX:
            _layouts.clear()
        layout = _layouts[id(parsed)] = layout_of(parsed)
    return layout


def _encode(parsed: Any, header: bytes, record: Record) -> bytes:
    layout = _layout(parsed)
    return kernel.write(layout, header, record) or reference.write(layout, header, record)


def _resolve(data: bytes, start: int, writer: Any, reader: Any) -> tuple[Any, int]:
    source = io.BytesIO(data)
    source.seek(start)
    return fastavro.schemaless_reader(source, writer, reader), source.tell()


def _decode(name: str, data: bytes, start: int, writer: Any, reader: Any) -> Record:
    try:
        if reader is None:
            layout = _layout(writer)
            record, end = kernel.read(layout, data, start) or reference.read(layout, data, start)
        else:
            record, end = _resolve(data, start, writer, reader)
    except DECODE_ERRORS as error:
        raise MalformedEventError(
            f"{len(data):,} bytes do not decode as {name}: {type(error).__name__} {error}"
        ) from error
    rest = len(data) - end
    if rest:
        raise MalformedEventError(f"{rest:,} bytes follow the {name} record")
    if not isinstance(record, dict):
        raise MalformedEventError(f"{name} decoded to {type(record).__name__}, not a record")
    return record
