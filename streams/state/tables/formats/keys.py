"""The text of a row's key, which is the same in each format that can hold that key.

A scalar is its own text, and so is the only member of a record. Any other key is compact JSON with
sorted names and without its null members, so a new optional field changes no key.
"""

import contextlib
from collections.abc import Iterator
from typing import Any, Final

from schemas.framing import Headers
from schemas.input_forms import SchemasOf
from streams.state.tables.formats import connect, exact_json
from streams.state.tables.formats.codecs import Codec, Outline
from streams.state.tables.formats.errors import MisfitError, UnfitRowError, unreadable
from streams.state.tables.formats.exact_json import JSON_ERRORS, Style
from streams.state.tables.formats.readings import Reading, read_payload, unframed
from streams.state.tables.formats.shapes import TEXT, Encoding, Shape, Trait, shape_of

_SORTED: Final = Style(is_sorted=True)
_BINARY_STARTS: Final = frozenset(map(chr, range(ord(" ")))) - {*exact_json.SPACE}
_NO_OUTLINE: Final = Outline(is_object=False)


def read_key(data: bytes | None, headers: Headers, schemas_of: SchemasOf) -> tuple[str, Shape]:
    """Return the text of a record's key, and how it was written.

    Raises:
        EventError: It is null or cannot be read; `UnknownSchemaError` if its schema is missing.
    """
    try:
        if data is not None and (headers or data < b" "):
            found = unframed(data, headers, schemas_of, "key")
            if isinstance(found, Reading):
                return _named(found)
            data = found
        return _named(Reading(None, TEXT)) if data is None else _read_unframed(data)
    except JSON_ERRORS:
        raise unreadable(
            "the key is binary or nested too deep: write it as text, JSON, or Avro with a registry"
        ) from None


def write_key(text: str, shape: Shape) -> bytes:
    """Return the key with that text in a shape, without framing; raises `UnfitRowError`."""
    try:
        if shape.encoding is Encoding.TEXT:
            return text.encode()
        return _write_typed(text, shape.codec) if shape.codec else _write_json(text, shape)
    except MisfitError as misfit:
        fault = misfit.describe("the key")
    except JSON_ERRORS:
        fault = "the key is no valid Unicode, or is nested too deep"
    raise UnfitRowError(f"{fault}: give the keys the same fields and types in all regions")


def _read_unframed(data: bytes) -> tuple[str, Shape]:
    text = data.decode()
    if text[:1] in _BINARY_STARTS:  # as of Kafka's serializers for numbers
        raise ValueError
    if not text.startswith("{"):
        return text, TEXT
    if message := connect.opened(data):
        if message.schema != connect.NO_SCHEMA:
            return _named(read_payload(message.schema, message.payload, "key"))
        return _named(_untyped(message.payload, text, Encoding.CONNECT, message.schema))
    try:
        return _named(_untyped(exact_json.load(text), text, Encoding.JSON, ""))
    except JSON_ERRORS:
        return text, TEXT


def _untyped(value: Any, written: str, encoding: Encoding, definition: str) -> Reading:
    members = tuple(value) if type(value) is dict else None
    only = value[members[0]] if members and len(members) == 1 else value
    traits = [Trait.STRING] if type(only) is str else []
    has_spaces = written.partition('":')[2].startswith(" ")
    if has_spaces:
        traits.append(Trait.SPACES)
    # A key in ASCII does not show its writer's way. It then gets that of `json.dumps`, or Java's.
    if written.isascii() and (has_spaces or "\\u" in written):
        traits.append(Trait.ESCAPES)
    "".join(members or ()).encode()  # JSON lets in half a surrogate pair
    return Reading(value, shape_of(encoding, definition, members, *traits))


def _named(reading: Reading) -> tuple[str, Shape]:
    text = _text_of(reading.value, _outline(reading.shape))
    if text is None:
        raise unreadable(
            "the record's key is null, so it names no row: give each record a key. With Debezium, "
            "give the source table a primary key, or set message.key.columns"
        )
    text.encode()  # JSON lets in half a surrogate pair
    return text, reading.shape


def _outline(shape: Shape) -> Outline:
    if shape.codec:
        return shape.codec.outline
    return _NO_OUTLINE if shape.members is None else Outline(is_object=True, fields=shape.members)


def _text_of(value: Any, outline: Outline) -> str | None:
    if type(value) is dict:
        members = {name: member for name, member in value.items() if member is not None}
        if value and not members:
            return None
        only = members.get(_main_field(outline)) if len(members) == 1 else None  # type: ignore[arg-type]
        value = members if only is None or type(only) in (dict, list) else only
    return value if value is None or type(value) is str else _SORTED.dump(value)


def _main_field(outline: Outline) -> str | None:
    """Return the field that a scalar text stands for."""
    names = outline.required or outline.fields or ()
    return names[0] if len(names) == 1 else None


def _write_typed(text: str, codec: Codec) -> bytes:
    misfit = None
    for value in _candidates(text, codec.outline, is_string=False):
        try:
            data = codec.encode(value)
        except MisfitError as error:
            misfit = misfit or error
            continue
        if _text_of(codec.decode(data), codec.outline) == text:  # else two rows might share a key
            return data
    raise misfit or MisfitError("has other fields than its schema, or would be written differently")


def _write_json(text: str, shape: Shape) -> bytes:
    outline, style = (
        _outline(shape),
        Style(Trait.SPACES in shape.traits, Trait.ESCAPES in shape.traits),
    )
    for value in _candidates(text, outline, is_string=Trait.STRING in shape.traits):
        has_members = shape.members is None or tuple(value) == shape.members
        if has_members and _text_of(value, outline) == text:
            if shape.encoding is Encoding.CONNECT:
                return style.dump({"schema": None, "payload": value}).encode()
            return style.dump(value).encode()
    raise MisfitError("has other members than the keys here")


def _candidates(text: str, outline: Outline, *, is_string: bool) -> Iterator[Any]:
    """Yield the values that a text may stand for, the likeliest first."""
    meanings = [text]
    if not is_string and text[:1] in "-0123456789tf{[":
        with contextlib.suppress(*JSON_ERRORS):
            meanings.insert(0, exact_json.load(text))
    if outline.fields is None:
        yield from meanings
        return
    nulls, main = dict.fromkeys(outline.fields), _main_field(outline)
    for meaning in meanings:
        if type(meaning) is dict:
            yield nulls | meaning
        elif main is not None:
            yield nulls | {main: meaning}
