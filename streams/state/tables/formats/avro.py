"""Avro data as the JSON values of rows."""

import functools
import json
from collections.abc import Sequence
from typing import Any, Final

from schemas.datum_reader import Conversion, Type, View, defined, values_max
from schemas.kernel.layout import Layout
from schemas.kernel.selection import kernel
from schemas.writer_schemas import UnfitDataError, WriterSchema, parse
from streams.state.tables.formats.avro_layout import LayoutBuilder
from streams.state.tables.formats.avro_writing import Compiler
from streams.state.tables.formats.codecs import CODECS_MAX, SCHEMA_ERRORS, Outline
from streams.state.tables.formats.scalars import SCALE_MAX, scalar_of
from streams.state.tables.formats.unions import RECORDS, Union, only_branch

_CHARACTERS_PER_VALUE: Final = 64


class _JsonView(View):
    def weight(self, type_: Type, /) -> int:
        """Count long names and scales, which a document repeats although the data lacks them."""
        match type_:
            case {"type": "record" | "error"}:
                lengths = [len(type_["name"]), *(len(field["name"]) for field in type_["fields"])]
            case {"type": "enum"}:
                lengths = [len(type_["name"]), max(map(len, type_["symbols"]), default=0)]
            case {"logicalType": "decimal", "scale": int(scale)} if 0 < scale <= SCALE_MAX:
                lengths = [len(str(type_.get("name"))), scale]
            case _:
                lengths = [len(str(type_.get("name")))]
        return sum(length // _CHARACTERS_PER_VALUE for length in lengths)

    def of_scalar(self, type_: Type, /) -> Conversion | None:
        return scalar_of(type_).to_json

    def of_branches(self, branches: Sequence[Type], /) -> Sequence[Conversion | None]:
        if only_branch(branches) is not None:
            return [None] * len(branches)
        union = Union(branches)
        return [union.to_json(index) for index in range(len(branches))]


class AvroCodec:
    """The `Codec` of an Avro schema. `decode` raises `UnfitDataError`.

    Attributes:
        layout: For the compiled kernel, which takes the usual data; see `avro_layout`.
        levels: Of that layout.
    """

    def __init__(self, writer: WriterSchema) -> None:
        self._writer = writer
        self.parsed = parse(writer).with_view(_JsonView())
        self.put = Compiler(self.parsed.definitions).compiled(self.parsed.root)
        builder = LayoutBuilder(self.parsed.definitions, _JsonView())
        self.layout = Layout(builder.node(self.parsed.root), schema=None)
        self.levels = builder.levels
        self._top = self._without_null(self.parsed.root)
        self.outline = self._outline()

    def decode(self, data: bytes, /) -> Any:
        """Read exactly one datum."""
        if self.levels * len(data) <= values_max(len(data)):  # the kernel counts no values
            found = kernel.read_usual(self.layout, data, 0)
            if found is not None and found[1] == len(data):
                return found[0]
        return self.parsed.read(data)

    def encode(self, value: Any, /) -> bytes:
        """Write a value; raises `MisfitError`."""
        if data := kernel.write_usual(self.layout, b"", value):
            return data
        out = bytearray()
        self.put(value, out)
        return bytes(out)

    def record_in(self, name: str) -> WriterSchema | None:
        """Return the schema of a field, without null, if it is a record."""
        for field in self._top["fields"] if self.outline.fields else ():
            type_ = self._without_null(field["type"])
            if field["name"] == name and type_["type"] in RECORDS:
                return WriterSchema.of(json.dumps(type_["name"]), [self._writer.text])
        return None

    def _outline(self) -> Outline:
        if self._top["type"] not in RECORDS:
            return Outline(is_object=self._top["type"] == "map")
        types = {field["name"]: self._branches(field["type"]) for field in self._top["fields"]}
        required = [name for name in types if all(one["type"] != "null" for one in types[name])]
        return Outline(is_object=True, fields=tuple(types), required=tuple(required))

    def _branches(self, type_: Type) -> list[Type]:
        branches = type_ if isinstance(type_, list) else [type_]
        return [defined(branch, self.parsed.definitions) for branch in branches]

    def _without_null(self, type_: Type) -> Type:
        branches = self._branches(type_)
        only = only_branch(branches)
        return {"type": "union"} if only is None else branches[only]


@functools.lru_cache(maxsize=CODECS_MAX)
def avro_codec(text: str) -> AvroCodec:
    """Return the codec for the text of a `WriterSchema`; raises `UnfitDataError`."""
    try:
        return AvroCodec(WriterSchema(text))
    except SCHEMA_ERRORS as error:
        raise UnfitDataError(f"it is no valid Avro schema: {error}") from error
