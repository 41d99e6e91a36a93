"""A schema from a registry, and the data that was written with it. It knows nothing of changes."""

import enum
import functools
import json
from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple, Self

from fastavro.schema import SchemaParseException, parse_schema

from schemas.datum_reader import NAMED, DatumReader, Type, View
from schemas.errors import MalformedEventError
from schemas.protobuf_schemas import files_in
from schemas.registry import DECODE_ERRORS, fingerprint_of

PARSED_MAX: Final = 256
PRIMITIVES: Final = frozenset(
    {"null", "boolean", "int", "long", "float", "double", "bytes", "string"}
)
_INNER: Final = {"array": "items", "map": "values"}
_SCHEMA_ERRORS: Final = (*DECODE_ERRORS, AttributeError, SchemaParseException)


class Format(enum.StrEnum):
    """A registry's `schemaType`."""

    AVRO = "AVRO"
    JSON = "JSON"
    PROTOBUF = "PROTOBUF"
    OTHER = "OTHER"


class UnfitDataError(MalformedEventError):
    """The bytes cannot have been written with a schema, or nothing can be read with it."""


class WriterSchema(NamedTuple):
    """A schema that needs no other.

    Attributes:
        text: For Avro, JSON with full names and without docs, so that equal schemas have one text.
            For JSON Schema, the registry's text; empty if it refers to others.
            For Protobuf, its files as `protobuf_schemas.joined` has them.
    """

    text: str
    format: Format = Format.AVRO

    @classmethod
    def of(cls, text: str, references: Iterable[str] = (), schema_type: str = "AVRO") -> Self:
        """Join a schema with those that it refers to, each of which follows its own references."""
        if schema_type != Format.AVRO:
            return cls(text, Format.JSON) if schema_type == Format.JSON else cls("", Format.OTHER)
        try:
            return cls.of_avro(text, references)
        except UnfitDataError:
            return cls("", Format.OTHER)

    @classmethod
    def of_avro(cls, text: str, references: Iterable[str] = ()) -> Self:
        """As `of`, but raises `UnfitDataError` with the fault of an invalid schema."""
        definitions: dict[str, Type] = {}
        try:
            for reference in references:
                _inlined(json.loads(reference), "", definitions, set())
            whole = _inlined(json.loads(text), "", definitions, set())
            return cls(json.dumps(whole, separators=(",", ":"), sort_keys=True))
        except _SCHEMA_ERRORS as error:
            fault = f"{error} is not defined" if isinstance(error, KeyError) else error
            raise UnfitDataError(f"it is no valid Avro schema: {fault}") from error


class Parsed(NamedTuple):
    """An Avro schema that is ready for reading.

    Attributes:
        definitions: Its named types, by full name.
        fingerprint: Equal for schemas that differ at most in defaults and annotations.
    """

    root: Type
    definitions: Mapping[str, Type]
    fingerprint: bytes
    reader: DatumReader

    def with_view(self, view: View) -> Self:
        """Return the schema with a `read` that converts values as a view says."""
        return self._replace(reader=DatumReader(self.root, self.definitions, view))

    def read(self, payload: bytes) -> Any:
        """Decode exactly one datum; raises `UnfitDataError`.

        Logical types keep their underlying values. A named type in a union is (full name, value).
        """
        try:
            datum, size_bytes = self.reader.read(payload)
        except DECODE_ERRORS as error:
            raise UnfitDataError(
                f"{len(payload):,} bytes do not decode with it: {type(error).__name__} {error}"
            ) from error
        if rest := len(payload) - size_bytes:
            raise UnfitDataError(f"{rest:,} bytes follow the record")
        return datum


@functools.lru_cache(maxsize=PARSED_MAX)
def parse(writer: WriterSchema) -> Parsed:
    """Prepare a schema for reading; raises `UnfitDataError`."""
    if writer.format is not Format.AVRO:
        raise UnfitDataError("it is no valid Avro schema, or a type that it refers to is missing")
    definitions: dict[str, Type] = {}
    try:
        root = _inlined(json.loads(writer.text), "", definitions, set())
        checked = parse_schema(json.loads(writer.text, object_hook=_without_annotations))
        reader = DatumReader(root, definitions, View())
        return Parsed(root, definitions, fingerprint_of(checked), reader)
    except _SCHEMA_ERRORS as error:
        raise UnfitDataError(f"it is no valid Avro schema: {error}") from error


def is_same_encoding(one: WriterSchema, other: WriterSchema) -> bool:
    """Tell whether two schemas differ at most in defaults, annotations or imports' subjects."""
    if one.format is other.format is Format.PROTOBUF:
        ours, theirs = ([file.text for file in files_in(each.text)] for each in (one, other))
        return ours == theirs
    try:
        return one == other or parse(one).fingerprint == parse(other).fingerprint
    except UnfitDataError:
        return False


def kind_of(type_: Type) -> str:
    """Return "union", a primitive type's name, the kind of a definition, or a full name."""
    if isinstance(type_, list):
        return "union"
    return type_ if isinstance(type_, str) else str(type_["type"])


def _inlined(type_: Type, namespace: str, definitions: dict[str, Type], seen: set[str]) -> Type:
    """Return a type in which each name is full, and defined where it is first used."""
    if isinstance(type_, list):
        branches = [_inlined(branch, namespace, definitions, seen) for branch in type_]
        if any(isinstance(branch, list) for branch in branches):
            raise TypeError("a union is a branch of another")
        return branches
    if isinstance(type_, str):
        name = _full_name(type_, namespace)
        if type_ in PRIMITIVES or name in seen:
            return type_ if type_ in PRIMITIVES else name
        return _inlined(definitions[name], "", definitions, seen)
    kind = type_["type"]
    if not isinstance(kind, str) or kind not in {*PRIMITIVES, *NAMED, *_INNER}:
        return _inlined(kind, namespace, definitions, seen)
    result = _without_doc(type_)
    if kind in _INNER:
        result[_INNER[kind]] = _inlined(type_[_INNER[kind]], namespace, definitions, seen)
    elif kind in NAMED:
        name = _full_name(type_["name"], type_.get("namespace", namespace) or "")
        if name in seen:
            return name
        seen.add(name)
        namespace = name.rpartition(".")[0]
        result |= {"name": name, "namespace": namespace}
        if kind in ("record", "error"):
            result["fields"] = [
                _field(field, _inlined(field["type"], namespace, definitions, seen))
                for field in type_["fields"]
            ]
        definitions[name] = result
    return result


def _field(field: Mapping[str, Any], type_: Type) -> dict[str, Any]:
    if not isinstance(field["name"], str):
        raise TypeError("a field's name is no text")
    return _without_doc(field) | {"type": type_}


def _full_name(name: str, namespace: str) -> str:
    return name if "." in name or not namespace else f"{namespace}.{name}"


def _without_doc(members: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in members.items() if name != "doc"}


def _without_annotations(members: dict[str, Any]) -> dict[str, Any]:
    """Registries take defaults that fastavro refuses, and a writer's defaults mean nothing."""
    members.pop("logicalType", None)
    members.pop("default", None)
    return members
