"""Refuses to read an input with formats that are wrong, would be a guess, or would change ids.

`dwcp table add` asks with samples of the input. A running table asks with its fetches, because a
file may have declared it, or its input may have been empty.
"""

import contextlib
from collections.abc import Sequence
from typing import Final

from connectors.log import LogRecord
from schemas.errors import DwcpError, EventError, SchemaRegistryError, TableError
from schemas.framing import name_in_headers, schema_id_of
from schemas.safe_text import safe_text
from streams.state.tables.declarations import DataFormat, Envelope, Table
from streams.state.tables.formats import TEXT, Shape, plain
from streams.state.tables.formats.errors import WrongFormatError
from streams.state.tables.formats.foreign import is_bare_scalar, may_be_long
from streams.state.tables.formats.shapes import Encoding
from streams.state.tables.io.catalog import ShapeCatalog
from streams.state.tables.io.context import TableContext
from streams.state.tables.io.key_spaces import ids_in
from streams.state.tables.io.reader import RowReader
from streams.state.tables.marks import may_be_kept
from streams.state.tables.naming import change_refusal, clash_refusal, is_of_format
from streams.state.tables.rows import row_type_of
from streams.state.tables.shapes import Part

SAMPLES_MAX: Final = 128

_Outcome = Shape | DwcpError


class FormatChecks:
    """The checks of one declaration. Each raises `TableError`."""

    def __init__(self, context: TableContext, table: Table, catalog: ShapeCatalog) -> None:
        self._context = context
        self._table = table
        self._catalog = catalog
        self._formats = {Part.KEY: table.key_format, Part.VALUE: table.value_format}

    def check_declared(self) -> None:
        """Refuse options that do not go with each other, or with the ids of the table's rows."""
        for name in self._table.headers:
            if not may_be_kept(name):
                raise TableError(
                    f"headers = {name}: DWCP writes that itself, or it has a schema's id, which "
                    "means something else in another region. Leave it out"
                )
        values = self._table.value_format
        is_unopened = values in (*plain.SHAPES, DataFormat.PROTOBUF)
        if is_unopened and self._table.envelope is not Envelope.NONE:
            raise TableError(
                f"with --value-format {values}, its envelope cannot be opened: have the connector "
                "write Avro or JSON, or give --envelope none"
            )
        format_, own = self._table.key_format, self._catalog.shapes[Part.KEY].own
        if refusal := change_refusal(format_, own.values()):
            raise TableError(refusal)
        if not own and format_ in plain.SHAPES:
            self._check_clash([TEXT if format_ is DataFormat.STRING else plain.SHAPES[format_]])

    async def check_records(
        self, reader: RowReader, records: Sequence[LogRecord], *, needs_row: bool
    ) -> None:
        """Refuse if most records doubt a format that has loaded no row here so far.

        Args:
            reader: Of this table.
            records: Of its input.
            needs_row: Also refuse if none can be read, for whatever reason.
        """
        stride = len(records) // SAMPLES_MAX + 1
        refusals = []
        for part in Part if needs_row else filter(self._is_unproven, Part):
            samples = [one for one in records[::stride] if _data_of(one, part) is not None]
            is_unproven = self._is_unproven(part)
            if is_unproven and await self._may_be_longs(part, samples):
                refusals.append(
                    f"its {part}s have 8 bytes, and may be numbers or begin with a schema id: give "
                    f"--{part}-format long, or else avro or protobuf"
                )
                continue
            outcomes = [await self._outcome(reader, part, one) for one in samples]
            doubt = self._doubt(part, samples, outcomes) if is_unproven else ""
            refusals.append(doubt or (_failure(part, outcomes) if needs_row else ""))
            if part is Part.KEY and is_unproven and not refusals[-1]:
                self._check_clash([one for one in outcomes if isinstance(one, Shape)])
        if any(refusals):
            raise TableError("; ".join(filter(None, refusals)))

    def _is_unproven(self, part: Part) -> bool:
        own = self._catalog.shapes[part].own.values()
        return not any(is_of_format(shape, self._formats[part]) for shape in own)

    async def _may_be_longs(self, part: Part, samples: Sequence[LogRecord]) -> bool:
        """Tell whether all could be Longs, and the topic's subject does not show otherwise."""
        if self._formats[part] is not DataFormat.AUTO or not samples:
            return False
        is_key = part is Part.KEY
        if any(name_in_headers(one.headers, is_key=is_key) for one in samples):
            return False
        data = [_data_of(one, part) or b"" for one in samples]
        if not may_be_long(data):
            return False
        if (ids := self._context.manager.context.schema_ids) is not None:
            with contextlib.suppress(SchemaRegistryError):
                registered = await ids.source.schemas_under(f"{self._table.topic}-{part}")
                return not any(schema_id_of(one) in registered for one in data)
        return True

    async def _outcome(self, reader: RowReader, part: Part, record: LogRecord) -> _Outcome | None:
        try:
            return await reader.shape_of(record, part)
        except (EventError, SchemaRegistryError) as error:
            return error

    def _doubt(
        self, part: Part, samples: Sequence[LogRecord], outcomes: Sequence[_Outcome | None]
    ) -> str:
        doubts = [safe_text(one) for one in outcomes if isinstance(one, WrongFormatError)]
        if part is Part.VALUE and self._formats[part] is DataFormat.AUTO:
            doubts += [
                "its values, such as true or 17, may be JSON or text: give --value-format json or "
                "string"
                for record, one in zip(samples, outcomes, strict=True)
                if isinstance(one, Shape) and one.encoding is Encoding.JSON
                if is_bare_scalar(record.value or b"")
            ]
        return doubts[0] if 2 * len(doubts) > len(samples) else ""

    def _check_clash(self, shapes: Sequence[Shape]) -> None:
        if not shapes:
            return
        others = self._catalog.shapes[Part.KEY].used | self._key_names_of_rows()
        for shape in {*shapes}:
            if refusal := clash_refusal(shape.name, others):
                raise TableError(refusal)

    def _key_names_of_rows(self) -> set[str]:
        """Look at a row of each of our partitions. The catalog lacks text, and may be new."""
        names = set()
        for owned in self._context.held.values():
            entities = filter(None, map(owned.state.read, ids_in(owned.state, self._table.topic)))
            types = (row_type_of(one.entity_type) for one in entities if one.is_visible)
            if first := next(filter(None, types), None):
                names.add(first.key)
        return names


def _failure(part: Part, outcomes: Sequence[_Outcome | None]) -> str:
    """Say why no sample can be read; empty if one can, or there is none."""
    errors = [one for one in outcomes if isinstance(one, DwcpError)]
    if not errors or len(errors) < len(outcomes):
        return ""
    cause = safe_text(errors[0])
    if isinstance(errors[0], SchemaRegistryError):
        cause = f"the registry does not give its schema ({cause})"
    return f"no sampled {part} can be read: {cause}"


def _data_of(record: LogRecord, part: Part) -> bytes | None:
    return record.key if part is Part.KEY else record.value
