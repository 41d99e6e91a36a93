"""What the demo replays: entity documents from JSON lines, and how they spread over regions.

One line is one change of one entity::

    {"time_ms": 1767225600000, "entity": "vm-17", "type": "vm", "document": {...}}

`document` is null for a delete. `time_ms` and `type` are optional. `region` (optional) names the
region that writes the change; without it `spread` chooses. `ttl_s` is as in `POST /state`, whose
other fields are refused unless they are null. Other keys are ignored, blank lines are skipped,
order is kept whatever `time_ms` says.
"""

import os
import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, NoReturn

import xxhash

from connectors.json_lines import LINE_BYTES_MAX
from dwcp.inputs.files import open_unpacked
from schemas.changes import DEPTH_MAX, WrittenDocument
from schemas.errors import ConfigError, InvalidChangeError
from schemas.lifetimes import TTL, lifetime_deltas
from schemas.text.decoding import TextError, decode_lines
from schemas.text.strict_json import NumberError, parse_json
from schemas.written_changes import CHANGE_FIELDS
from streams.state.admin.backup import TypedField, parse_typed_field
from streams.state.tables.formats import exact_json

ENTITY_BYTES_MAX = 1024
AWAY_EVERY = 10  # each tenth change of an entity is written in the region after its home
BLANK_CHARS_MAX = 1 << 20

_LINE_DEPTH = 2 * DEPTH_MAX + 2  # the line, the longest path, a set's list, its deepest member
_TYPE_KEYS = ("type", "entity_type", "entitytype")
_BASIC_KEYS = ("entity", "type", "document")
_FURTHER_KEYS = (TTL, "typed_fields")
_MAY_BE_ROUNDED = re.compile(r"\.(?:\d*0\b|\d{7})|\d(?:\d{8}\.|[eE][-+]?\d+\b)")


@dataclass(frozen=True, slots=True)
class EntityDocument:
    """One change of one entity, as read from a line or made by the generator.

    A change with a `document` replaces the entity, one with a `patch` sets some of its fields,
    one with neither deletes it.
    """

    time_ms: int
    """When it was made, milliseconds since 1970, as its source says; 0: it does not say."""
    entity: str
    """The entity's id: 1 to 1,024 bytes of UTF-8."""
    entity_type: str
    """What the entity is, for example `vm`."""
    document: dict[str, Any] | None
    """The whole document after the change."""
    region: str | None
    """Where the change is written; None leaves it to `spread`."""
    patch: dict[str, Any] | None = None
    """JSON pointer (RFC 6901) to new value; only the generator makes patches."""
    typed_fields: tuple[TypedField, ...] = ()
    """Counters, sets and concurrent fields, as `dwcp state dump` writes them."""
    ttl_s: float | None = None
    """Its lifetime, likewise."""
    is_dumped: bool = False
    """The line has `typed_fields`, if only an empty list, so it describes the whole entity."""
    ends_lifetime: bool = False
    """The line's `ttl_s` is null. Without that key, the entity keeps its lifetime."""


def read_jsonl(
    source: str | os.PathLike[str] | Iterable[str], chars_max: int = LINE_BYTES_MAX
) -> Iterator[EntityDocument]:
    """Read changes line by line, in the order of the source, holding one line at a time.

    Args:
        source: A path (plain or gzip), `-` for standard input, or lines.
        chars_max: Of a line in a file; by default all that a dump can print.

    Yields:
        One change a line.

    Raises:
        ConfigError: The path cannot be read.
        InvalidChangeError: A line is no change; says which line, which field and the remedy.
    """
    lines = (
        _file_lines(os.fspath(source), chars_max)
        if isinstance(source, str | os.PathLike)
        else source
    )
    blank_chars = 0
    for line_number, line in enumerate(lines, 1):
        if line and not line.isspace():
            blank_chars = 0
            yield _change_of(line, line_number)
        elif (blank_chars := blank_chars + len(line)) > BLANK_CHARS_MAX:
            remedy = f"the limit is {BLANK_CHARS_MAX:,} blank characters between documents"
            _refuse("line", "", line_number, remedy)


def spread(
    items: Iterable[EntityDocument], region_names: Sequence[str]
) -> Iterator[tuple[str, EntityDocument]]:
    """Say for each change which region writes it.

    A change that names its region is written there. Any other is written in its entity's home,
    region number xxh3-64(entity id in UTF-8) modulo the count of regions; but the tenth,
    twentieth, ... change of an entity goes to the region after its home, so that regions do
    write the same entities. The rule depends on nothing but the input, so runs repeat. It keeps
    one counter an entity in memory.

    Args:
        items: Changes in the order they are to be written.
        region_names: Names of the regions, in a fixed order.

    Yields:
        The region's name and the change.

    Raises:
        ConfigError: No region was given.
        InvalidChangeError: A change names a region that is not among them.
    """
    names = tuple(region_names)
    if not names:
        raise ConfigError("region_names", names, "give at least one region")
    change_counts: dict[str, int] = {}
    for item in items:
        count = change_counts.get(item.entity, 0) + 1
        change_counts[item.entity] = count
        if item.region is None:
            home = xxhash.xxh3_64_intdigest(item.entity.encode())
            is_away = count % AWAY_EVERY == 0
            yield names[(home + is_away) % len(names)], item
        elif item.region in names:
            yield item.region, item
        else:
            remedy = f"name one of {', '.join(names)}, or leave the field out"
            raise InvalidChangeError("region", item.region, remedy)


def _file_lines(path: str, chars_max: int) -> Iterator[str]:
    try:
        with open_unpacked(path) as stream:
            yield from decode_lines(stream, chars_max)
    except TextError as error:
        raise InvalidChangeError("input", path, str(error)) from error
    except OSError as error:
        remedy = f"give a file that can be read ({error.strerror or error})"
        raise ConfigError("input", path, remedy) from error


def _change_of(line: str, line_number: int) -> EntityDocument:
    fields = _object_of(line, line_number)
    _refuse_unapplied(fields, line_number)
    # `type` is optional, but another spelling of it must not be ignored.
    if "type" not in fields and not any(key.strip().lower() in _TYPE_KEYS for key in fields):
        fields["type"] = ""
    for name in _BASIC_KEYS:
        if name not in fields:
            _refuse(name, None, line_number, "the field is missing; add it, spelt exactly so")
    time_ms, region = fields.get("time_ms", 0), fields.get("region")
    if type(time_ms) is not int:  # a bool is an int too, and no time
        _refuse("time_ms", time_ms, line_number, "give milliseconds since 1970, or leave it out")
    for name in ("entity", "type"):
        if not isinstance(fields[name], str) or (name == "entity" and not fields[name]):
            _refuse(name, fields[name], line_number, "give a non-empty string")
    if len(fields["entity"].encode()) > ENTITY_BYTES_MAX:
        remedy = f"shorten it to at most {ENTITY_BYTES_MAX:,} bytes of UTF-8"
        _refuse("entity", fields["entity"], line_number, remedy)
    document = fields["document"]
    if document is not None and not isinstance(document, dict):
        _refuse("document", document, line_number, "give an object, or null for a delete")
    if region is not None and (not isinstance(region, str) or not region):
        _refuse("region", region, line_number, "give a region's name, or leave the field out")
    return EntityDocument(
        time_ms,
        fields["entity"],
        fields["type"],
        document and _with_digits(document, line),
        region,
        None,
        _typed_fields(fields, line_number),
        _ttl_s(fields, line_number),
        is_dumped="typed_fields" in fields,
        ends_lifetime=TTL in fields and fields[TTL] is None,
    )


def _refuse_unapplied(fields: dict[str, Any], line_number: int) -> None:
    """Refuse a field of a change that would be ignored. A struct writes its unused ones as null."""
    for key, value in fields.items():
        name = key.strip().lower()
        if value is None or name in _BASIC_KEYS or key in _FURTHER_KEYS:
            continue
        if name in _FURTHER_KEYS:
            _refuse(key, value, line_number, f"spell it {name}, or leave it out")
        if name in CHANGE_FIELDS:
            remedy = "a line puts or deletes a whole document: leave it out, or use POST /state"
            _refuse(key, value, line_number, remedy)


def _with_digits(document: dict[str, Any], line: str) -> dict[str, Any]:
    """Return a line's document so that storing it changes none of its numbers."""
    if not _MAY_BE_ROUNDED.search(line):
        return document
    text = exact_json.dump(exact_json.load(line.encode())["document"])
    is_exact = text == exact_json.dump(document)
    return document if is_exact else WrittenDocument(document, text.decode())


def _ttl_s(fields: dict[str, Any], line_number: int) -> float | None:
    ttl_s: float | None = fields.get(TTL)
    if ttl_s is not None:
        try:
            lifetime_deltas(fields)
        except InvalidChangeError as error:
            _refuse(TTL, ttl_s, line_number, error.remedy)
    return ttl_s


def _typed_fields(fields: dict[str, Any], line_number: int) -> tuple[TypedField, ...]:
    written = fields.get("typed_fields", [])
    if not isinstance(written, list):
        _refuse("typed_fields", written, line_number, "give a list, or leave the field out")
    if written and fields["document"] is None:
        remedy = "a delete takes none: leave them out, or give the document"
        _refuse("typed_fields", written, line_number, remedy)
    try:
        return tuple(map(parse_typed_field, written))
    except InvalidChangeError as error:
        _refuse("typed_fields", written, line_number, error.remedy)


def _object_of(line: str, line_number: int) -> dict[str, Any]:
    try:
        line.encode()  # lines that a caller gives may hold half a surrogate pair
        fields = parse_json(line.rstrip(), _LINE_DEPTH)
    except UnicodeEncodeError as error:
        _refuse("line", line, line_number, f"not UTF-8 ({error}); convert it")
    except NumberError as error:
        _refuse("number", error.written, line_number, error.cause)
    except TextError as error:
        _refuse("line", line, line_number, f"{error.cause}; give one JSON object a line")
    if not isinstance(fields, dict):
        _refuse("line", line, line_number, "give one JSON object a line")
    return fields


def _refuse(field: str, value: object, line_number: int, remedy: str) -> NoReturn:
    raise InvalidChangeError(field, value, f"line {line_number}: {remedy}")
