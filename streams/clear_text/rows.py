"""Finds the row that a record holds: in a table's input, its output, or a dead letter. Pure."""

from collections.abc import Mapping, Sequence

from connectors.log import Headers, LogRecord
from schemas.errors import EventError, UnknownSchemaError
from streams.state.records.dead_letters import read_dead_letter
from streams.state.tables.declarations import DataFormat
from streams.state.tables.formats import Shape, read_key
from streams.state.tables.naming import format_of
from streams.state.tables.rows import entity_id_in
from streams.topics import DEADLETTER, table_of


class RowFinder:
    """Serves one search.

    Attributes:
        key_shapes: By input, those that its rows have had. This region's come first.
        unread: The topics with keys whose schema is not among them.
    """

    def __init__(self, key_shapes: Mapping[str, Sequence[Shape]]) -> None:
        self.key_shapes = key_shapes
        self.unread: set[str] = set()

    def entity_id(self, topic: str, record: LogRecord) -> str | None:
        """Return the entity whose row a record holds; None for a tombstone, or any other record."""
        if not record.value:
            return None
        if table_of(topic):
            return entity_id_in(record.headers)
        try:
            if topic == DEADLETTER and self.key_shapes:
                return self._in_letter(record.value)
            return self._of_input(topic, record.key, record.headers)
        except UnknownSchemaError:
            self.unread.add(topic)
        except EventError:  # its key names no row
            pass
        return None

    def _in_letter(self, value: bytes) -> str | None:
        letter = read_dead_letter(value)
        if not letter.get("value"):
            return None
        headers = tuple((one["name"], one["value"]) for one in letter["headers"])
        return self._of_input(letter["topic"], letter["key"], headers)

    def _of_input(self, topic: str, key: bytes | None, headers: Headers) -> str | None:
        if (shapes := self.key_shapes.get(topic)) is None:
            return None
        schemas = [*dict.fromkeys(shape.schema for shape in shapes if shape.schema)]
        format_ = format_of(shapes[0]) if shapes else DataFormat.AUTO
        return f"{topic}/{read_key(key, headers, lambda _name: schemas, format_)[0]}"
