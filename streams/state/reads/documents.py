"""Entities as JSON text for readers."""

import json
import re
from typing import Any, Final

from connectors.ciphertext.jwe import START
from schemas.errors import NodeError
from schemas.lifetimes import TTL, split_lifetime
from schemas.patching import plain_value
from schemas.stamp_counts import count_of
from streams.state.admin.backup import typed_fields
from streams.state.crdt.documents import compact_text, in_one_line
from streams.state.crdt.entity import Entity
from streams.state.crdt.field_types import CausalField
from streams.state.crdt.partition import PartitionState
from streams.state.crdt.rules2_types import Lifetime
from streams.state.partitions.view import StateView
from streams.state.records.last_writes import LastWrite
from streams.state.rules.steps import UNWRITTEN
from streams.state.writes.conditions import content_etag_of, etag_of

_ID: Final = re.compile(rb'\{"entity": ?("(?:[^"\\]|\\.)*")')  # begins every line
_EMPTY: Final[tuple[Any, ...]] = (0, [], [None], {}, None)


def entity_json(entity: Entity, view: StateView, *, with_types: bool = True) -> str | None:
    """Return one line of a dump: entity, type and document; None when readers see nothing.

    `with_types` adds `typed_fields` where the entity has counters, sets or concurrent fields, and
    `ttl_s`.
    """
    if not entity.is_visible:
        return None
    document = document_json(entity, view)
    name = json.dumps(entity.entity_id, ensure_ascii=False)
    kind = json.dumps(entity.entity_type, ensure_ascii=False)
    extra = view.renderings.shared(entity, _types_json) if with_types and entity.fields else ""
    return f'{{"entity":{name},"type":{kind},"document":{document}{extra}}}'


def document_json(entity: Entity, view: StateView) -> str:
    """Return `StateView.document` as text. Without field writes, that is the stored text."""
    text = entity.document if entity.has_only_document and entity.is_visible else None
    return _as_stored(text, view) or view.renderings.shared(entity, _document_json, view)


def _as_stored(text: str | None, view: StateView) -> str | None:
    """Return a document in one line, with all its digits; None if it has to be decrypted."""
    if text is None or (view.opened and START in text):
        return None
    return in_one_line(text)


def _document_json(entity: Entity, view: StateView) -> str:
    document = view.document(entity)
    if entity.entity_type in view.merges:  # its function may return what orjson would change
        return json.dumps(document, ensure_ascii=False, separators=(",", ":"))
    return compact_text(document)


def _types_json(entity: Entity) -> str:
    typed = [field._asdict() for field in typed_fields(entity)]
    text = f',"typed_fields":{json.dumps(typed, ensure_ascii=False)}' if typed else ""
    if entity.lifetime and (ttl_s := entity.lifetime.read()):
        text += f',"{TTL}":{ttl_s}'
    return text


def id_in_line(line: bytes) -> str:
    """Return the entity of another node's line, without parsing its document."""
    if (quoted := _ID.match(line)) is None:
        raise NodeError(f"another node sent a line without an entity: {line[:100]!r}")
    return str(json.loads(quoted[1]))


def merged_json(entity: Entity) -> str | None:
    """Return one line of what a deletion only hides: counters, sets and concurrent values.

    None when none of them holds anything.
    """
    held = {
        path: value
        for (path, _), field in entity.unpacked().fields.items()
        if isinstance(field, CausalField)
        and not isinstance(field, Lifetime)
        and (value := field.read()) not in _EMPTY
    }
    line = {"entity": entity.entity_id, "merged": held}
    return json.dumps(line, default=float) if held else None  # a sum may be a Decimal


def change_json(entity: Entity, view: StateView) -> str:
    """Return one line of a watch: as `entity_json`, document null when it was deleted."""
    return entity_json(entity, view, with_types=False) or json.dumps(
        {"entity": entity.entity_id, "type": entity.entity_type, "document": None}
    )


def entity_or_tombstone_json(entity: Entity, view: StateView) -> str | None:
    """Return one line of a dump that keeps deletions: their document is null."""
    if entity.is_visible or entity.version is None:
        return entity_or_expired_json(entity, view)
    return change_json(entity, view)


def entity_or_expired_json(entity: Entity, view: StateView) -> str | None:
    """Return one line of a list that names expired entities too: their document is null."""
    return change_json(entity, view) if entity.is_overdue else entity_json(entity, view)


def write_json(write: LastWrite, view: StateView) -> dict[str, Any]:
    """Return one of an entity's last writes: by whom, where, when, and what."""
    change = split_lifetime(write.change)  # type: ignore[arg-type] # it was applied

    def opened(value: Any) -> Any:
        return value if view.opened is None else view.opened(change["entity_id"], value)

    shown: dict[str, Any] = {
        "region": write.version.region,
        "writer": write.change_id.rpartition("/")[0] or write.change_id,
        "time_ms": write.time_ms,
        "operation": change["operation"],
        "traces": list(write.traces),
    }
    if TTL in change:
        shown[TTL] = change[TTL]
    if change["operation"] == "patch":
        shown["fields"] = [
            {**delta, "value": opened(plain_value(delta["value"]))} for delta in change["deltas"]
        ]
    else:
        document = change["document"]
        shown["document"] = None if document is None else opened(json.loads(document))
    return shown


def write_text(write: LastWrite, view: StateView) -> str:
    """Return `write_json` as text, with a document as it is stored."""
    shown = write_json(write, view)
    stored = _as_stored(write.change["document"], view) if shown.get("document") else None
    return _with_texts(shown | {"document": stored}, "document") if stored else json.dumps(shown)


def entity_detail(stored: Entity, state: PartitionState, view: StateView) -> dict[str, Any]:
    """Return an entity with the version of its newest write, which may be a delete.

    Its `document` is JSON text, which `detail_bytes` passes on as it is.
    """
    entity = state.shown(stored)
    version = entity.newest
    if version is not None and version.offset == UNWRITTEN:
        version = stored.newest
    assert version is not None, "an entity without a write"
    ttl_s = entity.lifetime and entity.lifetime.read()
    return {
        "entity": entity.entity_id,
        "type": entity.entity_type,
        "document": document_json(entity, view),
        "version": {
            "wall_ms": version.stamp >> 16,
            "count": count_of(version.stamp),
            "region": version.region,
            "offset": version.offset,
            "index": version.change_index,
        },
        "etag": view.renderings.shared(entity, etag_of),
        **({TTL: ttl_s, "expires_at_ms": entity.deadline_ms} if ttl_s else {}),
        **({"content_etag": view.renderings.shared(entity, content_etag_of)} if ttl_s else {}),
    }


def detail_bytes(detail: dict[str, Any]) -> bytes:
    """Return the JSON of an `entity_detail` and of further keys. `versions` is JSON text too."""
    text = _with_texts(detail, "document", "versions")
    return text.encode(errors="backslashreplace")  # a lone surrogate gets JSON's escape


def _with_texts(members: dict[str, Any], *names: str) -> str:
    """Return an object as JSON. The members with these names are JSON text already."""
    texts = {name: members[name] for name in members if name in names}
    done, rest = "", json.dumps(members | dict.fromkeys(texts))
    for name, text in texts.items():
        # No id or type can hold this text, because its quotes would be escaped there.
        head, _, rest = rest.partition(f', "{name}": null')
        done += f'{head}, "{name}": {text}'
    return done + rest
