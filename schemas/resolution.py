"""Reads data of a writer's schema as one of our events, by Avro's rules of schema resolution.

Fields match by name, and named types by their name without namespace. The writer's aliases count,
because ours cannot know its names. As in Avro, a symbol or branch that we lack refuses only the
records that use it.

Avro would drop an unknown field, and put a default for a missing one or for an unknown symbol. We
refuse a record instead where that would change what it writes.

For example, the operation `upsert` is refused even if the writer's enum has a default. So is a
`set` whose schema lacks `value`, a filled `hybridTimestamp` in place of `hybrid_timestamp`, and a
filled field that has a meaning only in JSON, such as `ttl_s`.
"""

import copy
import difflib
import functools
import json
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from fastavro.schema import parse_schema

from schemas.datum_reader import Type
from schemas.errors import MalformedEventError
from schemas.registry import FOLDER, MAGIC, Record, decode_event, fingerprint_of, written
from schemas.writer_schemas import PARSED_MAX, Parsed, UnfitDataError, WriterSchema, kind_of, parse
from schemas.written_changes import CHANGE_FIELDS

_VERSIONS: Final = {"StateChange": 2, "StateBatch": 2, "MergedEntity": 1}
_EXACT_EVENTS: Final = ("StateChange", "StateBatch")
_EXACT_DOUBLE: Final = "DoubleValue"
_READ_AS: Final = {  # Avro's promotions; an exact match comes first
    "int": ("long", "double"),
    "long": ("long", "double"),
    "float": ("double",),
    "bytes": ("string",),
}
_KINDS_OF_VALUE: Final = {
    type(None): ("null",),
    bool: ("boolean",),
    int: ("int", "long"),
    float: ("float", "double"),
    str: ("string",),
    bytes: ("bytes",),
    list: ("array",),
    dict: ("map",),
}
_WRITING_IN_JSON: Final = (CHANGE_FIELDS | {"delete"}) - {"entity", "type", "token"}
_WITHOUT_EFFECT: Final = frozenset({"key_space", "trace_id"})
_LIKENESS_MIN: Final = 0.8
_REMEDY: Final = "see schemas/avro/history/StateChange.2.avsc"


class _Fields(NamedTuple):
    """How a writer's record maps to ours.

    Attributes:
        pairs: Each field of ours, with the writer's if it has one.
        suspects: Why an unknown field must be empty, by its name.
    """

    pairs: list[tuple[Type, Type | None]]
    suspects: dict[str, str]


def resolve(writer: WriterSchema, payload: bytes) -> tuple[str, Record]:
    """Return the name of the event in some data, and its record by our schema.

    Raises:
        UnfitDataError: The data was not written with that schema.
        MalformedEventError: It is no event of ours, or would lose meaning.
    """
    resolver = _resolver(writer)
    if resolver.header is None:
        return resolver.read(payload)
    try:
        return decode_event(resolver.header + payload)
    except MalformedEventError as error:
        raise UnfitDataError(str(error)) from error


class _Resolver:
    """Reads the data of one writer's schema.

    Attributes:
        header: Of the version of ours with the same encoding, which is quicker to read; or None.
    """

    def __init__(self, writer: Parsed) -> None:
        self.header = _headers().get(MAGIC + writer.fingerprint)
        self._writer = writer
        self._fields: dict[tuple[str, str], _Fields] = {}

    def read(self, payload: bytes) -> tuple[str, Record]:
        datum, type_ = self._branch(self._writer.read(payload), self._writer.root)
        for name in _VERSIONS:
            if _is_named(type_, name):
                return name, self._convert(datum, type_, _our_types()[f"dwcp.{name}"], name)
        raise MalformedEventError(
            f"{_shown(type_)} is neither StateChange nor StateBatch: give the record one of these "
            f"names, or aliases; {_REMEDY}"
        )

    def _branch(self, datum: Any, type_: Type) -> tuple[Any, Type]:
        """Return a datum with the definition by which it was written."""
        if isinstance(type_, list):
            if isinstance(datum, tuple):
                type_, datum = datum
            else:
                kinds = _KINDS_OF_VALUE[type(datum)]
                type_ = next(branch for branch in type_ if kind_of(branch) in kinds)
        if isinstance(type_, str):
            type_ = self._writer.definitions.get(type_, type_)
        return datum, type_

    def _convert(self, datum: Any, theirs: Type, ours: Type, path: str) -> Any:
        datum, theirs = self._branch(datum, theirs)
        is_wrapper = kind_of(theirs) == "record" and _is_named(theirs, _EXACT_DOUBLE)
        if is_wrapper and len(fields := theirs["fields"]) == 1:
            datum, theirs = self._branch(datum[fields[0]["name"]], fields[0]["type"])
        ours = _match(theirs, ours, path)
        match kind_of(ours):
            case "record":
                return self._record(datum, theirs, ours, path)
            case "array":
                return [self._convert(one, theirs["items"], ours["items"], path) for one in datum]
            case "enum" if datum not in ours["symbols"]:
                raise MalformedEventError(
                    f"{path} = {datum!r}: known are {', '.join(ours['symbols'])}"
                )
            case "double":
                return float(datum)
            case "string" if isinstance(datum, bytes):
                return _text(datum, theirs, path)
        return datum

    def _record(self, datum: Record, theirs: Type, ours: Type, path: str) -> Record:
        key = (theirs["name"], ours["name"])
        if key not in self._fields:
            self._fields[key] = _paired(theirs["fields"], ours["fields"])
        pairs, suspects = self._fields[key]
        for name, why in suspects.items():
            if not _is_blank(datum[name]):
                raise MalformedEventError(f"{path}.{name} would be ignored: {why}")
        record: Record = {}
        for field, source in pairs:
            name = field["name"]
            if source is not None and (datum[source["name"]] is not None or "default" not in field):
                value = datum[source["name"]]
                record[name] = self._convert(value, source["type"], field["type"], f"{path}.{name}")
            elif source is None and _is_needed(field, record):
                raise MalformedEventError(
                    f"{theirs['name']} lacks the field {name}: add it, or that alias; {_REMEDY}"
                )
            else:
                record[name] = copy.copy(field["default"])
        return record


@functools.lru_cache(maxsize=PARSED_MAX)
def _resolver(writer: WriterSchema) -> _Resolver:
    return _Resolver(parse(writer))


def _match(theirs: Type, ours: Type, path: str) -> Type:
    """Return the type of ours, or the branch of it, that reads a writer's type."""
    branches = [
        _our_types().get(branch, branch) if isinstance(branch, str) else branch
        for branch in (ours if isinstance(ours, list) else [ours])
    ]
    for kind in _READ_AS.get(kind_of(theirs), (kind_of(theirs),)):
        for branch in branches:
            is_named = isinstance(branch, dict) and "name" in branch
            if kind_of(branch) == kind and (not is_named or _is_named(theirs, branch["name"])):
                return branch
    known = " or ".join(map(_shown, branches))
    raise MalformedEventError(f"{path} is written as {_shown(theirs)}: use {known}; {_REMEDY}")


def _paired(theirs: list[Type], ours: list[Type]) -> _Fields:
    unknown = {field["name"]: field for field in theirs}
    sources = {field["name"]: unknown.pop(field["name"], None) for field in ours}
    for name, field in [*unknown.items()]:
        for alias in _aliases(field):
            if alias in sources and sources[alias] is None and name in unknown:
                sources[alias] = unknown.pop(name)
    missing = [f for f in ours if sources[f["name"]] is None and f["name"] not in _WITHOUT_EFFECT]
    suspects = {}
    for name, field in unknown.items():
        alike = [one["name"] for one in missing if _kinds(one) & _kinds(field)]
        if meant := _resembled(name, [one["name"] for one in missing], 1.0) or _resembled(
            name, alike
        ):
            suspects[name] = f"call it {meant}, or give it that alias"
        elif "deltas" in sources and _resembled(name, _WRITING_IN_JSON, 1.0):
            suspects[name] = f"Avro says that with operation and deltas; {_REMEDY}"
    return _Fields([(field, sources[field["name"]]) for field in ours], suspects)


def _kinds(field: Type) -> set[str]:
    """Return the kinds of type that a field's values can be read as, except null."""
    branches = field["type"] if isinstance(field["type"], list) else [field["type"]]
    kinds = {kind_of(branch) for branch in branches} - {"null"}
    return {read_as for kind in kinds for read_as in _READ_AS.get(kind, (kind,))}


def _resembled(name: str, known: Iterable[str], likeness_min: float = _LIKENESS_MIN) -> str | None:
    by_letters = {_letters(one): one for one in known}
    found = difflib.get_close_matches(_letters(name), by_letters, 1, likeness_min)
    return by_letters[found[0]] if found else None


def _letters(name: str) -> str:
    return name.replace("_", "").lower()


def _is_needed(field: Type, earlier_fields: Record) -> bool:
    """Tell whether a default must not stand in for a field that the writer's schema lacks."""
    name, operation = field["name"], earlier_fields.get("operation")
    if name == "value":
        return operation != "remove"
    is_content = (name, operation) in (("document", "put"), ("deltas", "patch"))
    return is_content or "default" not in field


def _is_blank(datum: Any) -> bool:
    return datum is None or datum is False or datum in ("", [], {})


def _text(datum: bytes, type_: Type, path: str) -> str:
    if isinstance(type_, dict) and "logicalType" in type_:
        raise MalformedEventError(f"{path} is a {type_['logicalType']}: write it as a string")
    try:
        return datum.decode()
    except UnicodeDecodeError:
        raise MalformedEventError(f"{path} has bytes that are no UTF-8: write text") from None


def _is_named(type_: Type, name: str) -> bool:
    if not isinstance(type_, dict) or "name" not in type_:
        return False
    return _short(name) in map(_short, [str(type_["name"]), *_aliases(type_)])


def _aliases(named: Type) -> list[str]:
    aliases = named.get("aliases")
    return [str(alias) for alias in aliases] if isinstance(aliases, list) else []


def _short(name: str) -> str:
    return name.rpartition(".")[2]


def _shown(type_: Type) -> str:
    is_named = isinstance(type_, dict) and "name" in type_
    return f"the {kind_of(type_)} {type_['name']}" if is_named else kind_of(type_)


def _text_of(folder: str, name: str) -> str:
    return (FOLDER / folder / f"{name}.avsc").read_text()


@functools.cache
def _our_types() -> dict[str, Type]:
    texts = [_text_of("history", f"{name}.{number}") for name, number in _VERSIONS.items()]
    parsed = [parse(WriterSchema.of(text)) for text in texts]
    return {name: type_ for one in parsed for name, type_ in one.definitions.items()}


@functools.cache
def _headers() -> dict[bytes, bytes]:
    """Map the header of each schema that we publish to that of the version with its encoding."""
    headers = {header: header for header, (name, *_) in written().items() if name in _VERSIONS}
    return headers | exact_headers()


@functools.cache
def exact_headers() -> dict[bytes, bytes]:
    """Map the header of each schema in `avro/exact` to that of the version with its encoding."""
    return {
        _header_of(_text_of("exact", name)): _header_of(_text_of("history", f"{name}.2"))
        for name in _EXACT_EVENTS
    }


def _header_of(schema_text: str) -> bytes:
    return MAGIC + fingerprint_of(parse_schema(json.loads(schema_text)))
