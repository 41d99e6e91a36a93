"""Forms of a state change that no region applies: the region of origin converts them.

Released nodes refuse these records, so applying them would make regions differ. For the same
reason `form_of` must never claim a record that `schemas.state_records` can read.

Reading such a record has two steps. `schemas.framing.framings` says which schemas to look up, and
`read_record` reads it with those that were found.

The schemas in `avro/exact` are version 2 with the `double` branch of a delta's value wrapped in a
record. Writers choose a branch by value: avro-python3 takes the last that fits and fastavro the
first, and an integer fits `double`, so no order of bare branches is right for both. A record adds
no bytes, so the binary encoding is that of version 2.
"""

import enum
import functools
import json
from collections.abc import Callable, Sequence
from typing import Any, Final

from schemas.errors import MalformedEventError, UnknownSchemaError
from schemas.framing import Headers, SchemaName, framings, name_in_headers
from schemas.registry import (
    FOLDER,
    HEADER_BYTES,
    MAGIC,
    Record,
    decode_event,
    encode_event,
)
from schemas.resolution import exact_headers, resolve
from schemas.writer_schemas import Format, UnfitDataError, WriterSchema
from schemas.written_changes import read_written

SchemasOf = Callable[[SchemaName], Sequence[WriterSchema]]
"""Returns all that a name may stand for; several if its registry has given it out twice."""

CHANGE_EVENTS: Final = ("StateBatch", "StateChange")
_FAUST_KEY: Final = "__faust"
_FAUST_BYTES: Final = _FAUST_KEY.encode()


class Form(enum.Enum):
    """What keeps a record from being applied as it stands."""

    FRAMED = enum.auto()  # it names its schema in a registry, in its value or a header
    EXACT = enum.auto()  # it has the fingerprint of a schema in `avro/exact`
    FAUST = enum.auto()  # it is the JSON of a `faust.Record`


def form_of(value: bytes | None, headers: Headers = ()) -> Form | None:
    """Return the form of a record that must be converted; None for every other record."""
    if not value:
        return None
    if value[:2] == MAGIC:  # every record passes here, and `startswith` is slower
        return Form.EXACT if value[:HEADER_BYTES] in exact_headers() else None
    if value.lstrip()[:1] != b"{":
        return Form.FRAMED if framings(value, headers) else None
    # Avro data may begin like JSON, and releases apply JSON whatever its headers say.
    is_named = headers and name_in_headers(headers)
    if not is_named and _FAUST_BYTES not in value:
        return None
    try:
        # Only at the top: releases store a document that has the key, so it must stay there.
        return Form.FAUST if _FAUST_KEY in json.loads(value) else None
    except (ValueError, RecursionError):
        return Form.FRAMED if is_named else None


def read_record(
    value: bytes, headers: Headers = (), region: str = "", schemas_of: SchemasOf = lambda _: ()
) -> tuple[str, Record]:
    """Decode a value of any form, as `decode_event` does. A change in JSON is of `region`.

    Raises:
        EventError: It cannot be read, or would lose meaning.
    """
    match form_of(value, headers):
        case Form.FRAMED:
            return _read_framed(value, headers, region, schemas_of)
        case Form.EXACT:
            return read_exact(value)
        case Form.FAUST:
            return read_faust(value, region)
        case None if value.lstrip().startswith(b"{"):
            return "StateChange", dict(read_written(value, region))
    return decode_event(value)


def published_schemas(_name: SchemaName) -> Sequence[WriterSchema]:
    """Return DWCP's own schemas, for a reader that has no registry and must assume one of them."""
    return _published()


def _read_framed(
    value: bytes, headers: Headers, region: str, schemas_of: SchemasOf
) -> tuple[str, Record]:
    """Read a record, if all schemas that it may name and that fit its bytes agree."""
    ways = framings(value, headers)
    readings: list[tuple[str, Record] | MalformedEventError] = []
    misfit = None
    for name, payload in ways:
        for writer in schemas_of(name):
            try:
                readings.append(_read_payload(payload, writer, region))
            except UnfitDataError as error:
                misfit = MalformedEventError(f"{name}: {error}")
            except MalformedEventError as error:
                readings.append(MalformedEventError(f"{name}: {error}"))
    if not readings:
        raise misfit or UnknownSchemaError(f"{ways[0].schema} is not known here")
    first = readings[0]
    if any(_stored(other) != _stored(first) for other in readings[1:]):
        raise MalformedEventError(
            f"{ways[0].schema} stands for several schemas, which read the record differently: "
            "register the producer's schema under a new id, for example with another doc"
        )
    if isinstance(first, MalformedEventError):
        raise first
    return first


def _read_payload(payload: bytes, writer: WriterSchema, region: str) -> tuple[str, Record]:
    if writer.format is Format.JSON and payload.lstrip().startswith(b"{"):
        return "StateChange", dict(read_written(payload, region))
    return resolve(writer, payload)


def _stored(reading: tuple[str, Record] | MalformedEventError) -> bytes | None:
    """Return a reading as bytes, in which 1, 1.0 and true differ."""
    return None if isinstance(reading, MalformedEventError) else encode_event(*reading)


@functools.cache
def _published() -> list[WriterSchema]:
    versions = [f"{name}.{number}" for name in CHANGE_EVENTS for number in (1, 2)]
    paths = [FOLDER / "history" / f"{name}.avsc" for name in (*versions, "MergedEntity.1")]
    return [WriterSchema.of(path.read_text()) for path in paths]


def read_exact(value: bytes) -> tuple[str, Record]:
    """Decode a record of the form `EXACT`, as `decode_event` does."""
    return decode_event(exact_headers()[value[:HEADER_BYTES]] + value[HEADER_BYTES:])


def read_faust(value: bytes, region: str) -> tuple[str, Record]:
    """Decode a record of the form `FAUST`, as `decode_event` does.

    A model sends all its fields, so a null one counts as absent. A null `document` deletes only
    if the change has no other operation.
    """
    try:
        model = json.loads(value, object_hook=_without_faust_key)
        change = {name: field for name, field in model.items() if field is not None}
        if "document" in model and change.keys() <= {"entity", "type", "token"}:
            change["document"] = None
        text = json.dumps(change)
    except RecursionError as error:
        raise MalformedEventError(f"a change as JSON: {error}") from error
    return "StateChange", dict(read_written(text.encode(), region))


def change_schemas() -> list[str]:
    """Return the schemas that we offer to writers. The last one suits most."""
    paths = [FOLDER / "exact" / f"{name}.avsc" for name in CHANGE_EVENTS]
    paths += [FOLDER / "history" / f"{name}.2.avsc" for name in CHANGE_EVENTS]
    return [path.read_text() for path in paths]


def _without_faust_key(members: dict[str, Any]) -> dict[str, Any]:
    members.pop(_FAUST_KEY, None)
    return members
