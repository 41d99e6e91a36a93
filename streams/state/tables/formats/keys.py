"""The text of a row's key, which is the same in each format that can hold that key.

A scalar is its own text, and so is the only member of a record if its name is `id`. Another name
precedes it, as in `user=17`, because one topic may have keys of several kinds. Any other key is
compact JSON with sorted names and without its null members, so a new optional field changes no key.
"""

import contextlib
import re
from typing import Any, Final

from schemas.errors import EventError
from schemas.framing import Headers, framings
from schemas.input_forms import SchemasOf
from schemas.writer_schemas import UnfitDataError
from streams.state.tables.declarations import DataFormat
from streams.state.tables.formats import connect, exact_json, plain, protobuf
from streams.state.tables.formats.codecs import Codec, Outline
from streams.state.tables.formats.errors import MisfitError, UnfitRowError, unreadable
from streams.state.tables.formats.exact_json import JSON_ERRORS, Style
from streams.state.tables.formats.foreign import foreign_error
from streams.state.tables.formats.readings import (
    FramedJson,
    Reading,
    is_json,
    read_payload,
    unframed,
)
from streams.state.tables.formats.shapes import TEXT, Encoding, Shape, Trait, shape_of

ANY_VALUE: Final = "…"  # in the form of keys
SPELLED: Final = frozenset({Encoding.JSON, Encoding.CONNECT, Encoding.AVRO})
"""The encodings in which one key can be written in several ways."""

_SIMPLE_OBJECT: Final = re.compile(  # of integers and strings without escapes, evenly spaced
    rb'\{"\w+":( ?)%b(?:,\1"\w+":\1%b)*\}' % ((rb'(?:0|-?[1-9]\d*|"[ !#-[\]-~]*")',) * 2)
)
_ANY_ID: Final = b"\0\0\0\0\1"
_SORTED: Final = Style(is_sorted=True)
_BINARY_STARTS: Final = frozenset(map(chr, range(ord(" ")))) - {*"\t\r\n"}
_JSON_STARTS: Final = (*"-0123456789{[", "true", "false")
_ESCAPE: Final = re.compile(r"\\u(?!00[01])")  # every writer escapes control characters
_BROKEN_KEY: Final = "the key is nested too deep, or is no valid Unicode: correct the producer"
_NULL_KEY: Final = (
    "the record's key is null, so it names no row: give each record a key. With Debezium, give the "
    "source table a primary key, or set message.key.columns"
)


def read_key(
    data: bytes | None,
    headers: Headers,
    schemas_of: SchemasOf,
    format_: DataFormat = DataFormat.AUTO,
) -> tuple[str, Shape]:
    """Return the text of a record's key, and how it was written.

    Raises:
        EventError: It is null or cannot be read; `UnknownSchemaError` if its schema is missing.
    """
    if data is None:
        raise unreadable(_NULL_KEY)
    if format_ in plain.SHAPES:
        return plain.read_key(data, plain.SHAPES[format_])
    try:
        found = unframed(data, headers, schemas_of, "key")
        if isinstance(found, bytes):
            return _read_unframed(found)
        if isinstance(found, protobuf.ProtoMessage):
            return protobuf.key_text(found), found.shape
        return _typed_key(found) if isinstance(found, Reading) else _read_framed(found)
    except UnicodeDecodeError:
        raise foreign_error(data, "key") from None
    except JSON_ERRORS:
        raise unreadable(_BROKEN_KEY) from None


def write_key(text: str, shape: Shape) -> bytes:
    """Return the key with that text in a shape, without framing; raises `UnfitRowError`."""
    try:
        if shape.encoding is Encoding.TEXT:
            return _write_text(text, shape)
        if shape.encoding in plain.ENCODINGS:
            return plain.write_key(text, shape)
        if shape.encoding is Encoding.PROTOBUF:
            return protobuf.write_key(text, shape)
        return _write_typed(text, shape, shape.codec) if shape.codec else _write_json(text, shape)
    except MisfitError as misfit:
        fault = misfit.describe("the key")
    except (*JSON_ERRORS, UnfitDataError):
        fault = "the key is no valid Unicode, or is nested too deep"
    raise UnfitRowError(f"{fault}: give the keys the same fields and types in all regions")


def spelling_of(data: bytes, headers: Headers, text: str, shape: Shape) -> bytes | None:
    """Return a key without its framing, if `write_key` would spell it in another way.

    For example, a shape remembers the spaces of `{"id": 1}`, but not those of `{ "id" : 1 }`.
    """
    if shape.encoding not in SPELLED:
        return None
    if _SIMPLE_OBJECT.fullmatch(data) and data.count(b'":') == len(shape.members or ()):
        return None  # as most keys, which are thus not written here
    try:
        written = write_key(text, shape)
    except UnfitRowError:
        written = None
    if written == data:
        return None
    payloads = [*(way.payload for way in framings(data, headers, is_key=True)), data]
    if written in payloads:
        return None
    return next((one for one in payloads if is_spelling(one, text, shape)), None)


def is_spelling(payload: bytes, text: str, shape: Shape) -> bool:
    """Tell whether bytes without framing are a key with this text and shape."""
    schemas = [shape.schema] if shape.schema else []
    try:
        read = read_key((_ANY_ID if schemas else b"") + payload, (), lambda _name: schemas)
    except EventError:
        return False
    return read == (text, shape)


def may_be_key(text: str, shape: Shape) -> bool:
    """Tell whether a key that was written in a shape can have this text."""
    try:
        write_key(text, shape)
    except UnfitRowError:
        return False
    if shape.encoding in (Encoding.TEXT, Encoding.PROTOBUF, *plain.ENCODINGS):
        return True
    outline, is_string = _outline(shape), Trait.STRING in shape.traits
    return any(
        _is_string(value, outline) == is_string and _text_of(value, outline) == text
        for value in _candidates(text, shape, outline)
    )


def form_of_keys(shape: Shape) -> str:
    """Return the text of a shape's keys, with `ANY_VALUE` in place of each value."""
    if shape.encoding is Encoding.PROTOBUF:
        return f"{protobuf.key_label(shape)}{ANY_VALUE} (in hex)"
    if shape.encoding in plain.ENCODINGS:
        return f"{ANY_VALUE} (in {'hex' if shape.encoding is Encoding.BYTES else 'decimal'})"
    outline = _outline(shape)
    if not outline.fields or _main_field(outline) is not None:
        return _label(outline) + ANY_VALUE
    members = (f"{_SORTED.dump(name)}:{ANY_VALUE}" for name in sorted(outline.fields))
    return f"{{{','.join(members)}}}"


def _read_framed(found: FramedJson) -> tuple[str, Shape]:
    text, shape = _read_unframed(found.data)
    if shape.encoding is Encoding.CONNECT:
        return text, shape
    return text, shape_of(shape.encoding, found.schema, shape.members, *shape.traits)


def _read_unframed(data: bytes) -> tuple[str, Shape]:
    text = data.decode()
    if text[:1] in _BINARY_STARTS:  # as from Kafka's serializers for numbers
        raise foreign_error(data, "key")
    if not text.startswith("{"):
        return text, TEXT
    if message := connect.opened(data):
        if message.schema != connect.NO_SCHEMA:
            return _typed_key(read_payload(message.schema, message.payload, "key"))
        return _untyped_key(message.payload, text, Encoding.CONNECT, message.schema)
    try:
        return _untyped_key(exact_json.load(data), text, Encoding.JSON, "")
    except JSON_ERRORS:
        return text, TEXT


def _typed_key(reading: Reading) -> tuple[str, Shape]:
    value, shape = reading
    outline = _outline(shape)
    if _is_string(value, outline):
        shape = shape_of(shape.encoding, shape.definition, None, *shape.traits, Trait.STRING)
    return _checked_text(value, outline), shape


def _untyped_key(value: Any, written: str, encoding: Encoding, schema: str) -> tuple[str, Shape]:
    members = tuple(value) if type(value) is dict else None
    "".join(members or ()).encode()  # JSON lets in half a surrogate pair
    outline = Outline(members is not None, members)
    traits = [Trait.STRING] if _is_string(value, outline) else []
    has_spaces = written.partition('":')[2].startswith(" ")
    if has_spaces:
        traits.append(Trait.SPACES)
    # A key in ASCII does not show its writer's way. It then gets that of `json.dumps`, or Java's.
    if written.isascii() and (has_spaces or _ESCAPE.search(written)):
        traits.append(Trait.ESCAPES)
    return _checked_text(value, outline), shape_of(encoding, schema, members, *traits)


def _outline(shape: Shape) -> Outline:
    return shape.codec.outline if shape.codec else Outline(shape.members is not None, shape.members)


def _main_field(outline: Outline) -> str | None:
    """Return the field that the text of a scalar stands for."""
    names = outline.required or outline.fields or ()
    return names[0] if len(names) == 1 else None


def _is_string(value: Any, outline: Outline) -> bool:
    main = _main_field(outline)
    return type(value if main is None or value is None else value[main]) is str


def _checked_text(value: Any, outline: Outline) -> str:
    text = _text_of(value, outline)
    if text is None:
        raise unreadable(_NULL_KEY)
    text.encode()
    return text


def _text_of(value: Any, outline: Outline) -> str | None:
    """Return the text of a key; None if it is null, or all its members are."""
    if outline.fields and value is not None:
        value = {name: member for name, member in value.items() if member is not None} or None
        if value and len(value) == 1:
            only = value.get(_main_field(outline))
            if only is not None and type(only) not in (dict, list):
                return _label(outline) + (only if type(only) is str else _SORTED.dump(only))
    return value if value is None or type(value) is str else _SORTED.dump(value)


def _label(outline: Outline) -> str:
    """Return what precedes the text of a record's only member."""
    main = _main_field(outline)
    return "" if main in (None, "id") else f"{main}="


def _write_text(text: str, shape: Shape) -> bytes:
    if shape.schema and not is_json(text.encode()):
        raise MisfitError("is no JSON, but the keys here are")
    return text.encode()


def _write_typed(text: str, shape: Shape, codec: Codec) -> bytes:
    misfit = None
    for value in _candidates(text, shape, codec.outline):
        try:
            data = codec.encode(value)
        except MisfitError as error:
            misfit = misfit or error
            continue
        if _text_of(codec.decode(data), codec.outline) == text:  # else two rows might share a key
            return data
    raise misfit or MisfitError("has other fields than its schema, or would be written differently")


def _write_json(text: str, shape: Shape) -> bytes:
    outline = _outline(shape)
    style = Style(Trait.SPACES in shape.traits, Trait.ESCAPES in shape.traits)
    for value in _candidates(text, shape, outline):
        has_members = shape.members is None or tuple(value) == shape.members
        if has_members and _text_of(value, outline) == text:
            if shape.encoding is Encoding.CONNECT:
                return style.dump({"schema": None, "payload": value}).encode()
            return style.dump(value).encode()
    raise MisfitError("has other members than the keys here")


def _candidates(text: str, shape: Shape, outline: Outline) -> list[Any]:
    """Return the values that a text may stand for, the likeliest first."""
    text = text.removeprefix(_label(outline))
    meanings: list[Any] = [text]
    may_be_several = text.startswith("{") and len(outline.fields or ()) > 1
    if may_be_several or (Trait.STRING not in shape.traits and text.startswith(_JSON_STARTS)):
        with contextlib.suppress(*JSON_ERRORS):
            meanings.insert(0, exact_json.load(text.encode()))
    if outline.fields is None:
        return meanings
    nulls, main = dict.fromkeys(outline.fields), _main_field(outline)
    return [
        nulls | (meaning if type(meaning) is dict else {main: meaning})
        for meaning in meanings
        if type(meaning) is dict or main is not None
    ]
