"""Random events and JSON texts, good and damaged, and what the compiled kernel may say of them."""

import json
from functools import cache

import orjson

from schemas.changes import DEPTH_MAX, dump_text
from schemas.kernel import reference
from schemas.kernel.layout import Kind, layout_of
from schemas.registry import FOLDER, schema, written
from tests.harness.avro_kernel import assert_same_rows

NUMBERS = (0, 1, -1, 63, 64, 2**31 - 1, 2**31, -(2**31) - 1, 2**63 - 1, -(2**63))
TEXTS = ("", "a", "put", "é", "\U0001f600", "\0", "x" * 3_000)
STRANGERS = (None, True, 1, 2**63, 1.5, "set", "\ud800", b"b", [], [1], (1, 2), {}, {"json": "1"})
JSON_NUMBERS = (
    *("0", "-0", "-0.0", "0.0", "1.0", "1.10", "-17", "0.0001", "0.00009", "0.0000" + "9" * 20),
    *("1e3", "1E-7", "1e400", "01", "1.", ".5", "-", "+1", "NaN", "Infinity", f"{0.1:.34f}"),
    *("9" * 18, str(-(2**63) - 1), str(2**64), "9" * 15 + ".99999", "9" * 16 + ".9"),
)
JSON_TEXTS = (
    *('""', '"a"', '"é"', '"\x7f"', '"\u2028"', '"\t"', r'"\n\/\b\f\"\\"', r'"\x"', r'"\u12"'),
    *(r'"\u0000"', r'"\u001f"', r'"\u00E9"', r'"\ud7ff"', r'"\ud800"', r'"\uDc00"', r'"\uffff"'),
    r'"\ud83d\ude00"',
)


@cache
def layouts():
    names = sorted(path.name.split(".")[1] for path in FOLDER.glob("*.avsc"))
    schemas = [*map(schema, names), *(writer for _, writer, _ in written().values())]
    return [layout_of(parsed) for parsed in schemas]


def random_datum(node, dice, strange_share=0.0):
    if dice.random() < strange_share:
        return dice.choice(STRANGERS)

    def datum(child):
        return random_datum(child, dice, strange_share)

    makers = {
        Kind.NULL: lambda: None,
        Kind.BOOLEAN: lambda: dice.random() < 0.5,
        Kind.INT: lambda: dice.choice(NUMBERS[:6]),
        Kind.LONG: lambda: dice.choice(NUMBERS),
        Kind.DOUBLE: lambda: dice.choice((0.0, -0.0, 1e300, dice.random())),
        Kind.STRING: lambda: dice.choice(TEXTS),
        Kind.BYTES: lambda: dice.randbytes(dice.randrange(5)),
        Kind.ENUM: lambda: dice.choice(node[1]),
        Kind.ARRAY: lambda: [datum(node[1]) for _ in range(dice.randrange(3))],
        Kind.MAP: lambda: {dice.choice(TEXTS): datum(node[1]) for _ in range(dice.randrange(3))},
        Kind.UNION: lambda: datum(dice.choice(node[1])),
        Kind.RECORD: lambda: {
            name: datum(child)
            for name, child, *default in node[1]
            if dice.random() >= (0.2 if default else strange_share)
        },
    }
    return makers[node[0]]()


def random_json(dice, depth=0):
    kind = dice.choice("ntwao" if depth < 3 else "ntw") if depth else "o"
    if kind in "ntw":
        numbers = (*JSON_NUMBERS, *(repr(dice.random() * 10**power) for power in range(-6, 18)))
        choices = {"n": numbers, "t": JSON_TEXTS, "w": ("true", "false", "null", "nul")}
        return dice.choice(choices[kind])
    items = [random_json(dice, depth + 1) for _ in range(dice.randrange(3))]
    comma = dice.choice((",", " ,\r\n\t"))
    if kind == "a":
        levels = dice.choice((1, 1, 1, 62, 63, 64, DEPTH_MAX))
        return "[" * levels + comma.join(items) + "]" * levels
    return "{" + comma.join(f"{dice.choice(JSON_TEXTS[:4])}: {item}" for item in items) + "}"


def damaged(data, dice):
    at = dice.randrange(len(data) + 1)
    new = dice.choice((b"", dice.randbytes(1), b"\xff" * dice.randrange(12), b",", b"\0"))
    return data[:at] + new + dice.choice((data[at:], data[at + 1 :], b""))


def assert_same_results(compiled, dice):
    """Wherever the compiled kernel answers, fastavro and `json` give the same."""
    layout = dice.choice(layouts())
    datum = random_datum(layout.root, dice)
    data = reference.write(layout, b"head", datum)
    assert compiled.write(layout, b"head", datum) == data
    assert repr(compiled.read(layout, data, 4)) == repr(reference.read(layout, data, 4))

    strange = random_datum(layout.root, dice, 0.05)
    if (encoded := compiled.write(layout, b"", strange)) is not None:
        assert encoded == reference.write(layout, b"", strange)
    assert _assert_event(compiled, layout, data[4:])
    for data_ in (damaged(data, dice) for _ in range(5)):
        _assert_event(compiled, layout, data_[4:])
        if (decoded := compiled.read(layout, data_, 4)) is not None:
            assert repr(decoded) == repr(reference.read(layout, data_, 4))

    assert_same_rows(compiled, dice, damaged)

    for text in (random_json(dice).encode() for _ in range(5)):
        for candidate in (text, damaged(text, dice)):
            if compiled.is_plain_object(candidate):
                _assert_plain(candidate)
            assert compiled.has_long_number(candidate) == reference.has_long_number(candidate)
            assert compiled.murmur2(candidate) == reference.murmur2(candidate)

    if (dumped := compiled.dump_plain(strange)) is not None:
        assert dumped == json.dumps(strange, ensure_ascii=False, separators=(",", ":"))


def _assert_event(compiled, layout, body):
    layouts_, header = {b"ten bytes!": ("Name", layout)}, b"ten bytes!"
    assert compiled.read_event(layouts_, header[:-1] + b"?" + body) is None
    assert compiled.read_event(layouts_, header[:-1]) is None
    if event := compiled.read_event(layouts_, header + body):
        datum, end = reference.read(layout, body, 0)
        assert (repr(event), end) == (repr(("Name", datum)), len(body))
    return event


def _assert_plain(text):
    try:
        value = json.loads(text.decode())
    except UnicodeDecodeError:  # for the caller to find
        return
    assert repr(orjson.loads(text)) == repr(value)
    assert orjson.dumps(value).decode() == dump_text(value)
    assert isinstance(value, dict)
    assert _depth(value) <= DEPTH_MAX


def _depth(value):
    if not isinstance(value, dict | list):
        return 0
    return 1 + max(map(_depth, value.values() if isinstance(value, dict) else value), default=0)
