"""Random Avro schemas with data that reaches the edges of each type."""

import io
import json
import math
import struct

import fastavro

_LONGS = [0, -1, 63, 64, 2**53 + 1, 2**63 - 1, -(2**63), 1_709_208_000_123_456, 86_399_999]
_INTS = [0, -1, 19_782, -719_163, 2_932_897, 86_400_000, 2**31 - 1, -(2**31)]
_FLOATS = [0.0, -0.0, 0.1, 1.0, 1e30, 1e-40, math.nan, math.inf, -math.inf]
_TEXTS = ["", "a", "abcd", "12", "NaN", "2024-02-29", "A", 'é"\n🙂' * 20, "long"]
_NAMES = ["a", "b", "long", "string", "value", "N1"]  # some are also tags of branches
_UNITS = ("millis", "micros", "nanos")
_SCALARS = [
    *("null", "boolean", "int", "long", "float", "double", "bytes", "string"),
    *({"type": "int", "logicalType": name} for name in ("date", "time-millis", "uuid")),
    *({"type": "long", "logicalType": f"timestamp-{unit}"} for unit in _UNITS),
    *({"type": "long", "logicalType": f"local-timestamp-{unit}"} for unit in _UNITS),
    {"type": "long", "logicalType": "time-micros"},
    {"type": "string", "logicalType": "uuid"},
    {"type": "bytes", "logicalType": "decimal", "precision": 38, "scale": 10},
    {"type": "bytes", "logicalType": "decimal", "precision": 38},
    {"type": "bytes", "logicalType": "decimal", "precision": 1, "scale": 2},
]
_NAMED = [
    {"type": "enum", "symbols": ["A", "B", "NaN"]},
    {"type": "fixed", "size": 3},
    {"type": "fixed", "size": 16, "logicalType": "uuid"},
    {"type": "fixed", "size": 12, "logicalType": "duration"},
    {"type": "fixed", "size": 5, "logicalType": "duration"},
    {"type": "fixed", "size": 9, "logicalType": "decimal", "precision": 21, "scale": 3},
    {"type": "fixed", "size": 1, "logicalType": "decimal", "precision": 9},
]


class Sample:
    """A random schema, whose data fastavro writes without knowing the logical types."""

    def __init__(self, rng):
        self._rng = rng
        self._definitions = {}
        self.schema = self._record(0) if rng.random() < 0.8 else self._type(0)
        self.bare = json.loads(json.dumps(self.schema), object_hook=_without_logical_type)
        self._parsed = fastavro.parse_schema(self.bare)

    def data(self):
        out = io.BytesIO()
        fastavro.schemaless_writer(out, self._parsed, self._value(self.schema, 0))
        return out.getvalue()

    def _named(self, definition):
        name = f"N{len(self._definitions)}"
        self._definitions[name] = {**definition, "name": name}
        return self._definitions[name]

    def _record(self, depth):
        record = self._named({"type": "record"})
        names = self._rng.sample(_NAMES, self._rng.randrange(5))
        record["fields"] = [{"name": name, "type": self._type(depth + 1)} for name in names]
        return record

    def _type(self, depth):
        if self._rng.random() < 0.6:
            return self._branch(depth)
        if self._definitions and self._rng.random() < 0.2:
            return ["null", self._rng.choice([*self._definitions])]
        branches = {}
        for _ in range(self._rng.randint(1, 5)):
            before = dict(self._definitions)
            branch = self._branch(depth)
            if _tag(branch) in branches:
                self._definitions = before
            else:
                branches[_tag(branch)] = branch
        return [*branches.values()]

    def _branch(self, depth):
        match self._rng.randrange(10 if depth < 3 else 7):
            case 0 | 1:
                return self._named(self._rng.choice(_NAMED))
            case 7:
                return {"type": "array", "items": self._type(depth + 1)}
            case 8:
                return {"type": "map", "values": self._type(depth + 1)}
            case 9:
                return self._record(depth)
        return self._rng.choice(_SCALARS)

    def _value(self, type_, depth):
        rng = self._rng
        if isinstance(type_, list):
            branch = "null" if depth > 5 and "null" in type_ else rng.choice(type_)
            return _tag(branch), self._value(branch, depth)
        if isinstance(type_, str):
            type_ = self._definitions.get(type_, {"type": type_})
        match type_["type"]:
            case "record":
                return {f["name"]: self._value(f["type"], depth + 1) for f in type_["fields"]}
            case "array":
                return [self._value(type_["items"], depth + 1) for _ in range(rng.randrange(3))]
            case "map":
                names = rng.sample(_NAMES, rng.randrange(3))
                return {name: self._value(type_["values"], depth + 1) for name in names}
        return self._scalar(type_)

    def _scalar(self, type_):
        rng = self._rng
        if type_.get("precision", 0) > 20:
            number = rng.choice([0, -128, 128, rng.randrange(1 - 10**21, 10**21)])
            size = type_.get("size") or max(number, ~number).bit_length() // 8 + 1
            return number.to_bytes(size, signed=True)
        choices = {
            "null": [None],
            "boolean": [True, False],
            "int": _INTS,
            "long": [*_LONGS, rng.randrange(-(2**63), 2**63)],
            "float": [struct.unpack("f", struct.pack("f", number))[0] for number in _FLOATS],
            "double": [*_FLOATS, rng.random(), 5e-324, 1.7976931348623157e308],
            "string": _TEXTS,
            "enum": type_.get("symbols"),
        }
        size = type_.get("size", rng.randrange(4))
        return rng.choice(choices.get(type_["type"]) or [rng.randbytes(size)])


def _tag(branch):
    return branch if isinstance(branch, str) else branch.get("name", branch["type"])


def _without_logical_type(members):
    return {name: one for name, one in members.items() if name != "logicalType"}
