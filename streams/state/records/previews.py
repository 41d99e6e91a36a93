"""How a change and its amendments reach another region together. Pure.

An amendment can stand far behind its change, and its origin may be lost in between. So a record
leaves its region only once its amendments are durable, and a *preview* of each goes ahead of it.

======================  =========================================================================
header                  meaning, as text
======================  =========================================================================
``dwcp-reviewed-end``   On the owner's marks and amendments in `dwcp.state`: the amendments of all
                        records before this offset stand before this record. An amendment belongs
                        to the record at the offset. The header is not shipped.
``dwcp-undo``           Follows it on the amendment of a refused change, and is shipped only with
                        the preview: the `Undo`, as a token and a type: ``0.ams.8.iad.5 vm``.
``dwcp-undo-previewed`` Likewise: `Undo.previewed`, if there are any, as ``iad.7 iad.9``.
``dwcp-preview``        On a preview: the offsets of the change and the amendment, as ``7/12``.
======================  =========================================================================

A preview is a copy of its amendment with the origin's offset -1. Code that knows no previews
takes that for a duplicate.
"""

import contextlib
import json
import re
from collections.abc import Iterable
from typing import Final, NamedTuple

from connectors.log import Headers, LogRecord, RecordRange
from schemas.amendments import Undo
from schemas.errors import InvalidChangeError, MalformedEventError
from schemas.registry import event_header
from schemas.state_records import MARK
from schemas.tokens import read_token, write_token

REVIEWED_HEADER: Final = "dwcp-reviewed-end"
UNDO_HEADER: Final = "dwcp-undo"
PREVIEWED_HEADER: Final = "dwcp-undo-previewed"
PREVIEW_HEADER: Final = "dwcp-preview"
PREVIEW_OFFSET: Final = -1
_OWNERS_EVENTS: Final = (MARK, event_header("Amendment"))
_OFFSET: Final = re.compile(rb"\d{1,18}")
_PREVIEWED: Final = re.compile(rb"([\w-]+)\.(\d{1,18})")
_OFFSETS: Final = re.compile(rb"(\d{1,18})/(\d{1,18})")


class Reviewed(NamedTuple):
    """All amendments of the records before `end` are durable, and stand before `amendments_end`."""

    end: int
    amendments_end: int


class PreviewOffsets(NamedTuple):
    """Where an amendment and its change stand in their origin's log."""

    change: int
    amendment: int


class PackedPreview(NamedTuple):
    """A preview in a state transfer, whose units have no headers."""

    change_offset: int
    undo: Undo | None
    event: bytes

    def encode(self) -> bytes:
        """Return a line of JSON with the offset and the `undo_headers`, and then the event."""
        headers = {name: text.decode() for name, text in undo_headers(self.undo)}
        return json.dumps([self.change_offset, headers]).encode() + b"\n" + self.event

    @classmethod
    def decode(cls, packed: bytes) -> "PackedPreview":
        """Undo `encode`; raises `MalformedEventError`."""
        line, _, event = packed.partition(b"\n")
        with contextlib.suppress(ValueError, RecursionError):
            match json.loads(line):
                case [int(change_offset), dict(texts)]:
                    headers = tuple((name, str(text).encode()) for name, text in texts.items())
                    return cls(change_offset, undo_of(headers), event)
        raise MalformedEventError(f"a preview that begins with {line!r:.100}")


def reviewed_header(end: int, undo: Undo | None = None) -> Headers:
    """Return the headers of a mark or amendment."""
    return ((REVIEWED_HEADER, b"%d" % end), *undo_headers(undo))


def undo_headers(undo: Undo | None) -> Headers:
    """Return the headers that `undo_of` reads."""
    if undo is None:
        return ()
    token = write_token({undo.change_index: undo.seen})
    header = (UNDO_HEADER, f"{token} {undo.entity_type}".encode())
    previewed = " ".join(f"{region}.{offset}" for region, offset in sorted(undo.previewed))
    return (header, (PREVIEWED_HEADER, previewed.encode())) if previewed else (header,)


def undo_of(headers: Headers) -> Undo | None:
    """Return the `Undo` of a preview, if its change was refused."""
    by_name = dict(headers)
    places = map(_PREVIEWED.fullmatch, by_name.get(PREVIEWED_HEADER, b"").split())
    previewed = frozenset((place[1].decode(), int(place[2])) for place in places if place)
    text = by_name.get(UNDO_HEADER, b"").decode(errors="replace")
    token, _, entity_type = text.partition(" ")
    with contextlib.suppress(InvalidChangeError):  # any producer can write headers
        for change_index, seen in read_token(token).items():
            return Undo(change_index, seen, entity_type, previewed)
    return None


def reviewed_end_of(record: LogRecord) -> int | None:
    """Return the offset of `reviewed_header`, if a record is a mark or amendment with that."""
    if not record.headers or not (record.value or b"").startswith(_OWNERS_EVENTS):
        return None
    name, text = record.headers[0]
    if name != REVIEWED_HEADER or not _OFFSET.fullmatch(text) or int(text) > record.offset:
        return None
    return int(text)


def as_preview(amendment: LogRecord, change_offset: int) -> LogRecord:
    """Return the preview of an amendment."""
    header = (PREVIEW_HEADER, b"%d/%d" % (change_offset, amendment.offset))
    return amendment._replace(offset=PREVIEW_OFFSET, headers=(header, *amendment.headers[1:]))


def preview_offsets(preview: LogRecord) -> PreviewOffsets | None:
    """Return a preview's offsets; None if residency has emptied it."""
    offsets = _OFFSETS.fullmatch(dict(preview.headers).get(PREVIEW_HEADER, b""))
    return PreviewOffsets(*map(int, offsets.groups())) if offsets else None


def is_wanted(preview: LogRecord, cursor: int) -> bool:
    """Tell whether a preview is of a change from an offset on."""
    offsets = preview_offsets(preview)
    return offsets is not None and offsets.change >= cursor


def without_previews(ranges: Iterable[RecordRange]) -> list[RecordRange]:
    """Return ranges with only the records that stand in them."""
    return [
        part._replace(records=[r for r in part.records if r.offset != PREVIEW_OFFSET])
        for part in ranges
    ]
