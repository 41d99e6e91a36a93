"""Tells whether a record holds readable data of a subject, for each kind of topic. Pure."""

import re
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Final

from connectors.ciphertext.clear_text import (
    is_ciphertext,
    is_clear_change,
    is_clear_document,
    is_clear_merged,
    may_name,
)
from connectors.encryption import subject_of
from schemas.errors import EventError
from schemas.framing import merged_entity
from schemas.registry import decode_event
from schemas.state_records import changes_of
from streams import topics
from streams.clear_text.entities import holds_clear_text
from streams.consensus.group import entry_of, from_snapshot
from streams.security.gate import is_merged
from streams.state.crdt.entity_records import load_entity
from streams.state.crdt.partition import PartitionState
from streams.state.snapshots.previews import PREVIEW_PREFIX

_ID: Final = re.compile(r"(?<![\w.@+-])[\w.@+-]+/[\w.@+-]+")


def is_readable(subject: str, topic: str, key: bytes, value: bytes) -> bool:
    """Judge one record. One that names the subject but cannot be decoded counts as readable."""
    check = _in_merged if is_merged(topic) else OWN_TOPICS.get(_own_name(topic))
    if check is None:
        return _is_keyed(subject, key, value)
    try:
        return check(subject, key, value)
    except EventError:
        return subject.encode() in value or _is_keyed(subject, key, value)


def subjects_in(topic: str, key: bytes, value: bytes) -> set[str]:
    """Return the subjects for which a record may be readable.

    In a record that cannot be decoded, only ids of letters, digits and `_.@+-` are found.
    """
    entity_ids = {key.decode(errors="replace")}
    try:
        entity_ids.update(_entity_ids(_own_name(topic), key, value))
    except EventError:
        entity_ids.update(_ID.findall(value.decode(errors="replace")))
    return {subject_of(entity_id) for entity_id in entity_ids if "/" in entity_id}


def _own_name(topic: str) -> str:
    """Return a topic's name, or for a copy of a consensus log that of the log."""
    logs = (topics.LOG, topics.LOG_SNAPSHOTS)
    return next((log for log in logs if topic.endswith(f".{log}")), topic)


def _entity_ids(topic: str, key: bytes, value: bytes) -> Iterator[str]:
    is_preview = topic == topics.SNAPSHOTS and key.startswith(PREVIEW_PREFIX)
    if not value:
        return
    if topic in topics.APPLIED or is_preview:
        yield from (change["entity_id"] for change in changes_of(value, "")[1])
    elif topic == topics.DEADLETTER:
        _, letter = decode_event(value)
        yield from subjects_in(topics.STATE, letter.get("key") or b"", letter.get("value") or b"")
    elif topic in (topics.SNAPSHOTS, topics.HISTORY):
        chunk = decode_event(value)[1]
        yield from (name for plain in chunk.get("plain", ()) for name in plain["entity_ids"])
        yield from (record["entity_id"] for record in chunk.get("entities", ()))
    elif topic == topics.LOG:
        entry = entry_of(value)
        yield from (c.key for c in (entry.commands if entry else ()) if c.value is not None)
    elif topic == topics.LOG_SNAPSHOTS:
        yield from from_snapshot(value)[0].machine.items


def _is_keyed(subject: str, key: bytes, value: bytes) -> bool:
    if not value or subject_of(key.decode(errors="replace")) != subject:
        return False
    text = value.decode(errors="replace")
    return not is_ciphertext(text) and is_clear_document(text)


def _in_changes(subject: str, key: bytes, value: bytes) -> bool:
    return may_name(value + key, [subject]) and any(
        subject_of(change["entity_id"]) == subject and is_clear_change(change)
        for change in changes_of(value, "")[1]
    )


def _in_dead_letter(subject: str, _key: bytes, value: bytes) -> bool:
    _, letter = decode_event(value)
    return is_readable(subject, topics.STATE, letter.get("key") or b"", letter.get("value") or b"")


def _in_snapshot(subject: str, key: bytes, value: bytes) -> bool:
    if value and key.startswith(PREVIEW_PREFIX):
        return _in_changes(subject, b"", value)
    if subject.encode() not in value:
        return False
    state = PartitionState(0, 1)
    chunk = decode_event(value)[1]
    for plain in chunk.get("plain", ()):
        for entity_id, text in zip(plain["entity_ids"], plain["documents"], strict=True):
            if subject_of(entity_id) == subject and is_clear_document(text):
                return True
    for record in chunk.get("entities", ()):
        if subject_of(record["entity_id"]) == subject:
            if any(is_clear_document(base["document"]) for base in record["bases"]):
                return True
            load_entity(state, record)
    return any(map(holds_clear_text, state.entities.values()))


def _in_consensus(topic: str, subject: str, key: bytes, value: bytes) -> bool:
    if subject.encode() not in value:
        return False
    return subject in map(subject_of, _entity_ids(topic, key, value))


def _in_merged(subject: str, key: bytes, value: bytes) -> bool:
    if not value or subject_of(key.decode(errors="replace")) != subject:
        return False
    return is_clear_merged(merged_entity(value)["document"])


OWN_TOPICS: Final[Mapping[str, Callable[[str, bytes, bytes], bool]]] = {
    topics.STATE: _in_changes,
    topics.REPLICA: _in_changes,
    topics.DEADLETTER: _in_dead_letter,
    topics.SNAPSHOTS: _in_snapshot,
    topics.HISTORY: _in_snapshot,
    topics.LOG: partial(_in_consensus, topics.LOG),
    topics.LOG_SNAPSHOTS: partial(_in_consensus, topics.LOG_SNAPSHOTS),
}
