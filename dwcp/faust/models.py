"""DWCP's events as Faust models, and the codec `dwcp`."""

import contextlib
import json
from typing import Any, Final

import faust
import structlog
from faust.exceptions import ValueDecodeError
from faust.serializers import codecs
from faust.utils import json as faust_json

from dwcp.faust.avro_values import json_change
from dwcp.faust.reading import change_fields, read_event
from schemas.absence import absence_in
from schemas.changes import check_integers, dump_text
from schemas.errors import DwcpError, EventError, InvalidChangeError, MalformedEventError
from schemas.field_writes import field_deltas, needs_seen
from schemas.framing import merged_entity
from schemas.input_forms import Form, form_of
from schemas.registry import Record
from schemas.written_changes import check_written
from streams.state.merged.records import version_of
from streams.topics import MERGED, REPLICA, STATE

log = structlog.get_logger(__name__)

CODEC: Final = "dwcp"
ENTITY_HEADER: Final = "dwcp.entity"  # of a forwarded tombstone, whose key may be another
_NULL_DELETE: Final = "an earlier release has forwarded it without its entity's id"


class MergedEntity(faust.Record, serializer="json"):  # type: ignore[misc,call-arg] # faust is untyped
    """An entity as this region has merged it. Faust tables and your topics store it as JSON.

    Attributes:
        entity_id: Its id.
        entity_type: Its type; empty after a delete.
        document: A dictionary; None after a delete or an expiry.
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
    """A change of one entity. Its arguments are these fields, in this order.

    Give either `document`, or `delete=True`, or any of `patch`, `remove`, `add` and `insert`.
    Values may also be what an Avro reader returns. In a document, a `Decimal`, a time or a UUID
    becomes text, and bytes become Base64.

    Attributes:
        entity: The entity's id. An integer or a UUID becomes text.
        type: The entity's type. An empty one keeps it.
        document: A dictionary that replaces the document.
        patch: The values to set, by JSON Pointer.
        remove: A list of the JSON Pointers of fields to remove.
        add: The numbers to add to counters, by JSON Pointer.
        insert: Lists of members to insert into sets, by JSON Pointer.
        delete: Whether to delete the entity.
        ttl_s: A lifetime in seconds, which every later write renews.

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

    @classmethod
    def from_data(cls, data: Any, *, preferred_type: Any = None) -> Any:
        """Also take the `StateChange` that the codec reads."""
        is_event = isinstance(data, dict) and "entity" not in data and "deltas" in data
        fields = change_fields(data) if is_event else data
        return super().from_data(fields, preferred_type=preferred_type)


class EventCodec(codecs.Codec):  # type: ignore[misc] # faust is untyped
    """Reads any of DWCP's events as a dictionary, and writes a `Change`.

    A change is written as JSON, which names neither a region nor a time: it takes those of the
    Kafka that stores it, so a worker's settings and clock cannot make it a dead letter.
    """

    def _loads(self, value: bytes) -> Any:
        return read_event(value)

    def _dumps(self, fields: Record | None) -> bytes | None:
        if fields is None:  # a tombstone that is forwarded
            return None
        written = {name: value for name, value in fields.items() if value is not None}
        if not isinstance(is_delete := written.pop("delete", False), bool):
            raise InvalidChangeError("delete", is_delete, "give True or False")
        if is_delete and written.setdefault("document", None) is not None:
            raise InvalidChangeError("delete", value=True, remedy="give no document with it")
        with contextlib.suppress(InvalidChangeError):  # most changes are JSON already
            return _dump_change(written)
        return _dump_change(json_change(written))


def _dump_change(written: Record) -> bytes:
    document = check_written(written)
    deltas = [] if "document" in written else field_deltas(written)
    check_integers(document, deltas)
    if needs_seen(deltas):
        raise InvalidChangeError("change", written, "write discard and concurrent over HTTP")
    return dump_text(written).encode()


class _Decoded(codecs.Codec):  # type: ignore[misc] # faust is untyped
    """Lets Faust make a model of what has been read already."""

    def _loads(self, fields: Record) -> Record:
        return fields


_DECODED: Final = _Decoded()
codecs.register(CODEC, EventCodec())


def record_value(change: Change) -> bytes:
    """Return a change as `dwcp.state` takes it; raises `InvalidChangeError`."""
    if not isinstance(change, Change):
        raise InvalidChangeError("change", change, "give a dwcp.faust.Change")
    value: bytes = change.dumps()
    return value


class Unread:
    """Stands for a record that cannot be read, and that must not stop an agent."""


class EventSchema(faust.Schema):  # type: ignore[misc] # faust is untyped
    """Faust's default, but the codec `dwcp` gets the headers too, which may name the schema."""

    def loads_value(self, app: Any, message: Any, **options: Any) -> Any:
        """Return the value of a record; raises ValueDecodeError."""
        serializer = options.get("serializer") or self.value_serializer
        if serializer != CODEC or message.value is None:
            return super().loads_value(app, message, **options)
        headers = [*dict(message.headers or ()).items()]
        try:
            fields = read_event(message.value, headers)
        except EventError as error:
            is_framed = form_of(message.value, headers) is Form.FRAMED
            if is_framed and message.topic in (STATE, REPLICA):
                return Unread()  # only a registry knows its schema, but its node appends a copy
            raise ValueDecodeError(f"{_place_of(message)}: {error}") from error
        return app.serializers.loads_value(self.value_type, fields, serializer=_DECODED)


class MergedSchema(faust.Schema):  # type: ignore[misc] # faust is untyped
    """Reads `dwcp.merged`, and the topics derived from it. A codec sees no tombstones."""

    def __init__(self) -> None:
        super().__init__(key_type=str, key_serializer="raw")

    def loads_value(self, _app: Any, message: Any, **_: Any) -> MergedEntity | Unread:
        """Return the entity of a record or a tombstone; raises ValueDecodeError."""
        if message.topic != MERGED and message.value == b"null":
            log.warning("delete.skipped", place=_place_of(message), reason=_NULL_DELETE)
            return Unread()
        try:
            if message.topic != MERGED and (message.value or b"").startswith(b"{"):
                sent: MergedEntity = MergedEntity.loads(message.value)  # by `send` or `echo`
                return sent
            return read_entity(message)
        except (DwcpError, TypeError, ValueError) as error:
            raise ValueDecodeError(f"{_place_of(message)} is no merged entity: {error}") from error

    def dumps_key(self, app: Any, key: Any, **options: Any) -> Any:
        """Write a group's key that is no text as JSON."""
        is_text = isinstance(key, str | bytes | faust.Record)
        return super().dumps_key(app, key if is_text else faust_json.dumps(key), **options)


def read_entity(record: Any) -> MergedEntity:
    """Return the entity of a record of `dwcp.merged`; raises EventError or ValueError."""
    if record.value is not None:
        fields = merged_entity(record.value)
        return MergedEntity(**fields | {"document": json.loads(fields["document"])})
    headers = dict(record.headers or ())
    version, key = version_of(headers.items()), headers.get(ENTITY_HEADER, record.key)
    if version is None or not key:
        raise MalformedEventError("a tombstone without a key or a version")
    entity = MergedEntity(key.decode(), "", None, version)
    entity.absence = str(absence_in(headers.items()) or "")
    return entity


def _place_of(message: Any) -> str:
    return f"{message.topic}, partition {message.partition}, offset {message.offset}"
