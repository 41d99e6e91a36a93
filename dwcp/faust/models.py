"""DWCP's events as Faust models, and the codec `dwcp`."""

import json
from typing import Any, Final

import faust
from faust.exceptions import ValueDecodeError
from faust.serializers import codecs

from schemas.absence import absence_in
from schemas.changes import check_integers, dump_text
from schemas.errors import DwcpError, InvalidChangeError, MalformedEventError
from schemas.field_writes import field_deltas, needs_seen
from schemas.framing import merged_entity
from schemas.registry import Record, decode_event
from schemas.written_changes import check_written
from streams.state.merged.records import version_of

CODEC: Final = "dwcp"


class MergedEntity(faust.Record, serializer="json"):  # type: ignore[misc,call-arg] # faust is untyped
    """An entity as this region has merged it. Tables and your own topics store it as JSON.

    Attributes:
        entity_type: Empty after a delete.
        document: None after a delete.
        version: Rises with each change, deletes too; not comparable between regions.
        absence: Why `merged_topic` gives no document: "deleted", "expired", or "unheard" while a
            silent region may have renewed it. It is no field, so it is not stored or forwarded.
    """

    entity_id: str
    entity_type: str
    document: Any
    version: int
    absence = ""


class Change(faust.Record, serializer=CODEC, include_metadata=False):  # type: ignore[misc,call-arg] # faust is untyped
    """A change of one entity, with the fields of `POST /state`; `delete` is its null document.

    Example:
        Change("vm-17", patch={"/power": "on"}, add={"/starts": 1})
    """

    entity: str
    type: str = ""
    document: Any = None
    patch: Any = None
    remove: Any = None
    add: Any = None
    insert: Any = None
    delete: bool = False
    ttl_s: Any = None


class EventCodec(codecs.Codec):  # type: ignore[misc] # faust is untyped
    """Reads any of DWCP's Avro events as a dictionary, and writes a `Change`.

    A change is written as JSON, which names neither a region nor a time: it takes those of the
    Kafka that stores it, so a worker's settings and clock cannot make it a dead letter.
    """

    def _loads(self, value: bytes) -> Record:
        return decode_event(value)[1]

    def _dumps(self, fields: Record) -> bytes:
        written = {name: value for name, value in fields.items() if value is not None}
        if not isinstance(is_delete := written.pop("delete", False), bool):
            raise InvalidChangeError("delete", is_delete, "give True or False")
        if is_delete and written.setdefault("document", None) is not None:
            raise InvalidChangeError("delete", value=True, remedy="give no document with it")
        document = check_written(written)
        deltas = [] if "document" in written else field_deltas(written)
        check_integers(document, deltas)
        if needs_seen(deltas):
            raise InvalidChangeError("change", written, "write discard and concurrent over HTTP")
        return dump_text(written).encode()


codecs.register(CODEC, EventCodec())


class MergedSchema(faust.Schema):  # type: ignore[misc] # faust is untyped
    """Reads `dwcp.merged`. A codec cannot: it sees neither tombstones nor headers."""

    def __init__(self) -> None:
        super().__init__(key_type=str, key_serializer="raw")

    def loads_value(self, _app: Any, message: Any, **_: Any) -> MergedEntity:
        """Return the entity of a record or a tombstone; raises ValueDecodeError."""
        try:
            return _tombstone(message) if message.value is None else _entity(message.value)
        except (DwcpError, ValueError) as error:
            place = f"{message.topic}, partition {message.partition}, offset {message.offset}"
            raise ValueDecodeError(f"{place} is no merged entity: {error}") from error


def _tombstone(message: Any) -> MergedEntity:
    version = version_of(message.headers or ())
    if version is None or not message.key:
        raise MalformedEventError("a tombstone without a key or a version")
    entity = MergedEntity(message.key.decode(), "", None, version)
    entity.absence = str(absence_in(message.headers) or "")
    return entity


def _entity(value: bytes) -> MergedEntity:
    fields = merged_entity(value)
    return MergedEntity(**fields | {"document": json.loads(fields["document"])})
