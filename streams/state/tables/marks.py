"""What a row keeps of its record besides its key's text and its value. Pure.

Spring's headers and a key's unusual spelling follow the shapes in the row's entity type, as in
`dwcp.row:text:json:__TypeId__=shop.Order`. A type outlasts an erasure, so the headers that an
operator names, which may be personal, are a member of the row's document instead.
"""

import base64
import json
import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Final, NamedTuple
from urllib.parse import quote_from_bytes, unquote_to_bytes

from connectors.log import Headers
from schemas.framing import is_id_header
from streams.state.tables.formats import UnfitRowError, exact_json
from streams.state.tables.formats.errors import unreadable

KEY_HEADERS: Final = frozenset(
    {
        "__Key_TypeId__",
        "__Key_ContentTypeId__",
        "__Key_KeyTypeId__",
        "spring.message.key.type",
        "spring.kafka.key.serialization.selector",
    }
)
"""Those by which Spring's deserializers choose a key's class. A tombstone needs them too."""
SPRING_HEADERS: Final = KEY_HEADERS | {
    "__TypeId__",
    "__ContentTypeId__",
    "__KeyTypeId__",
    "spring.message.value.type",
    "spring.kafka.serialization.selector",
}
MARKS_BYTES_MAX: Final = 16 << 10
HEADERS_MEMBER: Final = "dwcp.headers"

_SPELLING: Final = "dwcp.key"
_MEMBER_START: Final = f'"{HEADERS_MEMBER}":'
_COMMA: Final = re.compile(r"\s*,")
_TYPES_KEPT: Final = 1_024
_DECODER: Final = json.JSONDecoder()


class RowMarks(NamedTuple):
    """The end of a row's entity type. 0.8.0 takes it for an unknown shape, and leaves the row out.

    Attributes:
        headers: Spring's.
        spelling: The key after its schema's id, unless its text and shape lead to those bytes.
        has_named_headers: The document has the member `HEADERS_MEMBER`.
    """

    headers: Headers = ()
    spelling: bytes | None = None
    has_named_headers: bool = False


NO_MARKS: Final = RowMarks()


@lru_cache(maxsize=_TYPES_KEPT)
def marked_type(entity_type: str, marks: RowMarks) -> str:
    """Return the entity type that names two shapes, with marks; raises `EventError`."""
    pairs = [*marks.headers]
    if marks.spelling is not None:
        pairs.append((_SPELLING, marks.spelling))
    if marks.has_named_headers:
        pairs.append((HEADERS_MEMBER, b""))
    if sum(len(name) + len(value) for name, value in pairs) > MARKS_BYTES_MAX:
        raise unreadable(
            f"its key and Spring's headers take over {MARKS_BYTES_MAX:,} bytes: shorten them"
        )
    text = "&".join(f"{name}={quote_from_bytes(value)}" for name, value in pairs)
    return f"{entity_type}:{text}"


@lru_cache(maxsize=_TYPES_KEPT)
def split_type(entity_type: str) -> tuple[str, RowMarks]:
    """Undo `marked_type`. Any other type has no marks."""
    match entity_type.split(":", 3):
        case ["dwcp.row", _, _, text]:
            parts = (one.partition("=") for one in text.split("&"))
            pairs = [(name, unquote_to_bytes(value)) for name, _, value in parts]
            headers = tuple(pair for pair in pairs if pair[0] in SPRING_HEADERS)
            others = dict(pairs)
            marks = RowMarks(headers, others.get(_SPELLING), HEADERS_MEMBER in others)
            return entity_type[: -len(text) - 1], marks
    return entity_type, NO_MARKS


def may_be_kept(header: str) -> bool:
    """Tell whether a header is neither DWCP's own, nor has what only one registry knows."""
    return not header.startswith("dwcp.") and not is_id_header(header)


def with_headers(document: str, headers: Iterable[tuple[str, bytes]]) -> str:
    """Return a row's document with headers as its first member; raises `EventError`."""
    if _MEMBER_START in document:
        raise unreadable(f"its value has a member {HEADERS_MEMBER}, which is DWCP's: rename it")
    listed = exact_json.dump([[name, _as_json(value)] for name, value in headers]).decode()
    before, _, members = document.partition("{")
    comma = "" if members.lstrip().startswith("}") else ","
    return f"{before}{{{_MEMBER_START}{listed}{comma}{members}"


def without_headers(document: str) -> tuple[str, Headers]:
    """Undo `with_headers`, also after a change over HTTP; raises `UnfitRowError`."""
    before, _, members = document.partition("{")
    try:
        if members.startswith(f"{_MEMBER_START}["):
            listed, end = _DECODER.raw_decode(members, len(_MEMBER_START))
            comma = _COMMA.match(members, end)
            document = f"{before}{{{members[comma.end() if comma else end :]}"
        elif _MEMBER_START in document:
            row = exact_json.load(document.encode())
            listed = row.pop(HEADERS_MEMBER, ())
            document = exact_json.dump(row).decode()
        else:
            return document, ()
        headers = [(name.encode().decode(), _as_bytes(value)) for name, value in listed]
        return document, tuple(one for one in headers if may_be_kept(one[0]))
    except (AttributeError, LookupError, TypeError, ValueError):
        raise UnfitRowError(f"{HEADERS_MEMBER} is no list of names and values") from None


def _as_json(value: bytes) -> str | dict[str, str]:
    try:
        return value.decode()
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(value).decode()}


def _as_bytes(value: str | dict[str, str]) -> bytes:
    return value.encode() if isinstance(value, str) else base64.b64decode(value["base64"])
