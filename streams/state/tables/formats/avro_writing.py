"""Writes JSON values as Avro binary, by a schema that anybody may have registered."""

import functools
from collections.abc import Callable, Mapping
from typing import Any, Final

from schemas.datum_reader import FLOATS, Type, defined
from streams.state.tables.formats.errors import MisfitError
from streams.state.tables.formats.scalars import scalar_of
from streams.state.tables.formats.unions import RECORDS, Union, only_branch

Put = Callable[[Any, bytearray], None]
"""Appends a value; raises `MisfitError`."""

_MORE: Final = 0x80  # in each byte of a number but its last
# Defaults that consist of defaults can stand for any number of bytes.
_DEFAULT_BYTES_MAX: Final = 1 << 16
_FILLED_BYTES_MAX: Final = 1 << 26


class Compiler:
    """Turns the types of one schema into functions.

    Args:
        definitions: The schema's named types, by full name.
    """

    def __init__(self, definitions: Mapping[str, Type]) -> None:
        self._definitions = definitions
        self._records: dict[str, _Record] = {}

    def compiled(self, type_: Type) -> Put:
        """Return the function that writes a type."""
        if isinstance(type_, list):
            return self._union(self._branches(type_))
        type_ = defined(type_, self._definitions)
        match type_["type"]:
            case "record" | "error":
                return (self._records.get(type_["name"]) or self._record(type_)).put
            case "array":
                return functools.partial(_put_array, self.compiled(type_["items"]))
            case "map":
                return functools.partial(_put_map, self.compiled(type_["values"]))
        return _scalar(type_)

    def _branches(self, type_: Type) -> list[Type]:
        branches = type_ if isinstance(type_, list) else [type_]
        return [defined(branch, self._definitions) for branch in branches]

    def _record(self, type_: Type) -> "_Record":
        record = self._records[type_["name"]] = _Record()  # its fields may refer to it
        for field in type_["fields"]:
            put = self.compiled(field["type"])
            record.add(field, put, functools.partial(self._default_bytes, field, put))
        return record

    def _union(self, branches: list[Type]) -> Put:
        puts = [self.compiled(branch) for branch in branches]
        only, kinds = only_branch(branches), [branch["type"] for branch in branches]
        if only is None:
            return functools.partial(_put_branch, Union(branches), puts)
        put_only, only_byte = puts[only], only << 1
        null_byte = kinds.index("null") << 1 if "null" in kinds else None

        def put(value: Any, out: bytearray) -> None:
            if value is None and null_byte is not None:
                out.append(null_byte)
            else:
                out.append(only_byte)
                put_only(value, out)

        return put

    def _default_bytes(self, field: Type, put: Put) -> bytes:
        """Return what stands for a missing member: the default, or else null."""
        out = bytearray()
        try:
            put(self._as_json(field["type"], field.get("default")), out)
        except (MisfitError, ValueError):
            raise MisfitError("is missing, and has no default of its type") from None
        if len(out) > _DEFAULT_BYTES_MAX:
            raise MisfitError("is missing, and its default is too large")
        return bytes(out)

    def _as_json(self, type_: Type, default: Any) -> Any:
        """Return a default as rows have it. A schema writes bytes as Latin-1, and no tags."""
        branches = self._branches(type_)
        index = next((i for i, one in enumerate(branches) if _may_be(one, default)), None)
        if default is None or index is None:
            return default
        value = self._branch_as_json(branches[index], default)
        has_tags = only_branch(branches) is None
        return {Union(branches).tags[index]: value} if has_tags else value

    def _branch_as_json(self, type_: Type, default: Any) -> Any:
        match type_["type"]:
            case "record" | "error":
                types = {field["name"]: field["type"] for field in type_["fields"]}
                known = (name for name in default if name in types)
                return {name: self._as_json(types[name], default[name]) for name in known}
            case "array":
                return [self._as_json(type_["items"], item) for item in default]
            case "map":
                return {name: self._as_json(type_["values"], one) for name, one in default.items()}
            case "bytes" | "fixed":
                data, to_json = default.encode("latin-1"), scalar_of(type_).to_json
                if not to_json or len(data) != type_.get("size", len(data)):
                    raise MisfitError("has a default of another size")
                return to_json(data)
        return default


class _Record:
    """Writes a record. A member may be missing, or have an earlier name of its field."""

    def __init__(self) -> None:
        self._names: set[str] = set()
        self._puts: dict[str, Put] = {}
        self._defaults: dict[str, Callable[[], bytes]] = {}
        self._by_alias: dict[str, str] = {}

    def add(self, field: Type, put: Put, default: Callable[[], bytes]) -> None:
        name, aliases = field["name"], field.get("aliases")
        if name in self._puts:
            raise ValueError("two fields of a record have one name")
        self._names.add(name)
        self._puts[name], self._defaults[name] = put, functools.cache(default)
        if isinstance(aliases, list):
            self._by_alias |= dict.fromkeys(map(str, aliases), name)

    def put(self, value: Any, out: bytearray) -> None:
        if type(value) is not dict:
            raise MisfitError("is no object")
        if not self._names.issuperset(value):
            value = self._renamed(value)
        try:
            for name, put in self._puts.items():
                if name in value:
                    put(value[name], out)
                elif len(out) < _FILLED_BYTES_MAX:
                    out += self._defaults[name]()
                else:
                    raise MisfitError("is missing, and defaults make the row too large")  # noqa: TRY301
        except MisfitError as misfit:
            misfit.within(name)
            raise

    def _renamed(self, value: dict[str, Any]) -> dict[str, Any]:
        renamed = {name: member for name, member in value.items() if name in self._puts}
        for name in (name for name in value if name not in self._puts):
            field = self._by_alias.get(name)
            if field is None or field in renamed:
                raise MisfitError("is not in the schema").within(name)
            renamed[field] = value[name]
        return renamed


def _may_be(type_: Type, default: Any) -> bool:
    """Tell whether a default has the JSON type that Avro prescribes."""
    kind = type_["type"]
    if type(default) is dict:
        return kind in (*RECORDS, "map")
    kinds = {
        list: ("array",),
        str: ("string", "bytes", "fixed", "enum"),
        bool: ("boolean",),
        int: ("int", "long", *FLOATS),
        float: (*FLOATS,),
    }
    return kind in kinds.get(type(default), ())


def _scalar(type_: Type) -> Put:
    kind = type_["type"]
    if kind == "string":
        return _put_string
    from_json = scalar_of(type_).from_json
    if kind == "enum":
        indexes = {symbol: index for index, symbol in enumerate(type_["symbols"])}
        return lambda value, out: _put_long(indexes[from_json(value)], out)
    put = _UNDERLYING[kind]
    return lambda value, out: put(from_json(value), out)


def _put_branch(union: Union, puts: list[Put], value: Any, out: bytearray) -> None:
    index, value = union.choose(value)
    _put_long(index, out)
    puts[index](value, out)


def _put_array(put: Put, value: Any, out: bytearray) -> None:
    if type(value) is not list:
        raise MisfitError("is no array")
    if value:
        _put_long(len(value), out)
    for item in value:
        put(item, out)
    out.append(0)


def _put_map(put: Put, value: Any, out: bytearray) -> None:
    if type(value) is not dict:
        raise MisfitError("is no object")
    if value:
        _put_long(len(value), out)
    for name, member in value.items():
        _put_string(name, out)
        put(member, out)
    out.append(0)


def _put_long(number: int, out: bytearray) -> None:
    zigzag = (number << 1) ^ (number >> 63)
    while zigzag >= _MORE:
        out.append(zigzag & 0x7F | _MORE)
        zigzag >>= 7
    out.append(zigzag)


def _put_bytes(data: bytes, out: bytearray) -> None:
    _put_long(len(data), out)
    out += data


def _put_string(value: Any, out: bytearray) -> None:
    if type(value) is not str:
        raise MisfitError("is no string")
    data = value.encode()
    if (zigzag := len(data) << 1) < _MORE:  # most strings are short, and need no call
        out.append(zigzag)
    else:
        _put_long(len(data), out)
    out += data


_UNDERLYING: Final[dict[str, Put]] = {
    "null": lambda _value, _out: None,
    "boolean": lambda value, out: out.append(value),
    "int": _put_long,
    "long": _put_long,
    "float": lambda value, out: out.extend(FLOATS["float"].pack(value)),
    "double": lambda value, out: out.extend(FLOATS["double"].pack(value)),
    "bytes": _put_bytes,
    "fixed": lambda value, out: out.extend(value),
}
