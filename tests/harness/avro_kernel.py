"""Random schemas of users, and what the compiled kernel may say of their data."""

import json
import random
from decimal import Decimal
from functools import cache

from schemas.writer_schemas import WriterSchema
from streams.state.tables.formats.avro import AvroCodec
from tests.harness.table_formats import encoded, logical, record

SCALARS = (
    *("null", "boolean", "int", "long", "float", "double", "bytes", "string"),
    logical("int", "date"),
    logical("long", "timestamp-micros"),
    logical("string", "uuid"),
    logical("bytes", "decimal", precision=20, scale=2),
)
STRANGERS = (None, True, 1, 2**31, 2**63, 0.1, Decimal("1.50"), "a", "NaN", "\ud800", [], {})
NUMBERS = (0, 1, -1, 64, 2**31 - 1, -(2**31))
FLOATS = (0.0, -0.0, 0.1, 1e30, float("inf"), float("nan"))


@cache
def schema_and_codec(seed):
    dice = random.Random(seed)
    schema = _random_type(dice, [], dice.choice((1, 3, 3, 4)))
    return schema, AvroCodec(WriterSchema.of(json.dumps(schema)))


def _random_type(dice, names, levels):
    kind = dice.choice("ssef" + "aamrrrnnu" * (levels > 0))
    names.append(name := f"T{len(names)}")

    def inner():
        return _random_type(dice, names, levels - 1)

    def branch():
        return branch() if isinstance(type_ := inner(), list) or type_ == "null" else type_

    makers = {
        "s": lambda: dice.choice(SCALARS),
        "e": lambda: {"type": "enum", "name": name, "symbols": ["a", "b", "NaN"]},
        "f": lambda: {"type": "fixed", "name": name, "size": dice.randint(1, 3)},
        "a": lambda: {"type": "array", "items": inner()},
        "m": lambda: {"type": "map", "values": inner()},
        "r": lambda: record(name, **{field: inner() for field in "abc"[: dice.randrange(4)]}),
        "n": lambda: dice.sample(["null", branch()], dice.choice((1, 2, 2))),
        "u": lambda: ["null", "string", "long"],
    }
    return makers[kind]()


def _random_bytes(type_, dice):
    """Return a datum. fastavro would choose a union's branch itself."""
    if isinstance(type_, list):
        index = dice.randrange(len(type_))
        return encoded("int", index) + _random_bytes(type_[index], dice)
    kind = type_ if isinstance(type_, str) else type_["type"]
    if kind == "record":
        return b"".join(_random_bytes(field["type"], dice) for field in type_["fields"])
    if kind in ("array", "map"):
        types = [type_["items"]] if kind == "array" else ["string", type_["values"]]
        count = dice.randrange(3)
        items = b"".join(_random_bytes(part, dice) for part in types * count)
        return encoded("int", count) + items + b"\0" * bool(count)
    if kind == "fixed":
        return dice.randbytes(type_["size"])
    values = {
        "null": [None],
        "boolean": (True, False),
        "int": NUMBERS,
        "long": (*NUMBERS, 2**63 - 1, -(2**63)),
        "float": FLOATS,
        "double": FLOATS,
        "bytes": (b"", b"\xff", b"\1\2\3"),
        "string": ("", "a", "é\0", "x" * 200),
    }
    if kind == "enum":
        return encoded("int", dice.randrange(3))
    return encoded(kind, dice.choice(values[kind]))


def _estranged(value, dice):
    """Return a value of which some parts are replaced, missing or added."""
    if dice.random() < 0.15:
        return dice.choice(STRANGERS)
    if type(value) is list:
        return [_estranged(item, dice) for item in value]
    if type(value) is not dict:
        return value
    names = [name for name in [*value, "z"] if dice.random() < (0.15 if name == "z" else 0.9)]
    return {name: _estranged(value.get(name), dice) for name in names}


def assert_same_rows(compiled, dice, damaged):
    """Wherever the compiled kernel answers, Python gives the same. Return whether it has."""
    schema, codec = schema_and_codec(dice.randrange(400))
    data = _random_bytes(schema, dice)
    for candidate in (data, *(damaged(data, dice) for _ in range(3))):
        if (found := compiled.read_usual(codec.layout, candidate, 0)) is not None:
            assert repr(found) == repr(codec.parsed.reader.read(candidate))
    value = codec.parsed.read(data)
    for candidate in (value, *(_estranged(value, dice) for _ in range(3))):
        if (written := compiled.write_usual(codec.layout, b"", candidate)) is not None:
            codec.put(candidate, expected := bytearray())
            assert written == expected
    return compiled.write_usual(codec.layout, b"", value) is not None
