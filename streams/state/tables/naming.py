"""Which formats may meet in a table. Pure.

One key must get the same id in all of them. The names of shapes tell that,
because a row's entity type has only those.
"""

from collections.abc import Iterable
from typing import Final

from streams.state.tables.declarations import DataFormat
from streams.state.tables.formats import TEXT, Shape, plain
from streams.state.tables.formats.shapes import Encoding

_DECODED: Final = "decoded"  # numbers and records, whose text is the same in all their formats
_OWN_WAYS: Final = (Encoding.BYTES, Encoding.STRING, Encoding.PROTOBUF)
_IN_JSON: Final = frozenset({Encoding.TEXT, Encoding.JSON, Encoding.CONNECT})
_DETECTED: Final = {
    DataFormat.AUTO: _IN_JSON | {Encoding.AVRO, Encoding.PROTOBUF},
    DataFormat.JSON: _IN_JSON,
    DataFormat.AVRO: {Encoding.AVRO},
    DataFormat.PROTOBUF: {Encoding.PROTOBUF},
}


def is_of_format(shape: Shape, format_: DataFormat) -> bool:
    """Tell whether a table reads keys or values of a shape if it has this format."""
    if format_ in _DETECTED:
        return shape.encoding in _DETECTED[format_]
    return shape == plain.SHAPES[format_] or (shape, format_) == (TEXT, DataFormat.STRING)


def format_of(shape: Shape) -> DataFormat:
    """Return a format with which data of a shape is read."""
    return DataFormat(shape.encoding) if shape.encoding in plain.ENCODINGS else DataFormat.AUTO


def is_opaque(shape: Shape) -> bool:
    """Tell whether a row only carries a value's bytes, which mean nothing in another shape."""
    return shape.encoding in plain.ENCODINGS or shape.encoding is Encoding.PROTOBUF


def has_same_ids(one: str, other: str) -> bool:
    """Tell whether keys of the shapes with these names get their texts in the same way."""
    ways = {_way_of(one), _way_of(other)}
    return len(ways) == 1 or ways in ({TEXT.name, _DECODED}, {TEXT.name, Encoding.STRING})


def change_refusal(format_: DataFormat, own: Iterable[Shape]) -> str:
    """Say why a region that has loaded keys of these shapes cannot go on with a format."""
    reading = DataFormat.AUTO if format_ in _DETECTED else format_
    for shape in own:
        if not is_of_format(shape, reading):
            return (
                f"its keys were loaded with --key-format {format_of(shape)}, and {format_} would "
                "give them other ids: keep that format, or drop the table first"
            )
    return ""


def clash_refusal(name: str, others: Iterable[str]) -> str:
    """Say why keys of one shape cannot join those of others, given their names; else empty."""
    for other in sorted(others):
        if not has_same_ids(name, other):
            return (
                f"one key would have two ids, because the table has keys {_described(other)}, and "
                f"here they are {_described(name)}: use the same serializer and --key-format in "
                "all regions, or drop the table first"
            )
    return ""


def _way_of(name: str) -> str:
    encoding = name.partition("-")[0]
    return encoding if encoding in (*_OWN_WAYS, TEXT.name) else _DECODED


def _described(name: str) -> str:
    encoding = name.partition("-")[0]
    return f"of the format {encoding if encoding in {*DataFormat} else DataFormat.AUTO}"
