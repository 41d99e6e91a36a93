"""ETags, and the conditions that writers put on them. Pure."""

from typing import Final

import xxhash

from schemas.errors import ConflictError, PreconditionFailedError
from schemas.event_times import EVENT_TIME, event_stamp
from streams.state.crdt.entity import FINGERPRINT_MASK, Entity
from streams.state.writes.requests import Change, Guards

_ANY: Final = "*"


def etag_of(entity: Entity) -> str:
    """Return a strong ETag, which is the same at each owner of the entity.

    The newest version would not do: another region's older write can change the document too.
    A heartbeat changes it, so that a conditional delete spares a lease that was just renewed.
    """
    fingerprint = entity.fingerprint
    # The owner itself ends the lifetime a moment after some puts: `rules.corrections`.
    if (lifetime := entity.lifetime) is not None and lifetime.read() is None:
        fingerprint = (fingerprint - lifetime.hash) & FINGERPRINT_MASK
    return _etag(entity, str(fingerprint))


def content_etag_of(entity: Entity) -> str:
    """Return an ETag that stays the same when a heartbeat only renews the lifetime."""
    if (lifetime := entity.lifetime) is None or lifetime.read() is None:
        return etag_of(entity)
    fingerprint = (entity.fingerprint - lifetime.hash) & FINGERPRINT_MASK
    return _etag(entity, f"{fingerprint}/{lifetime.member_of(lifetime.read())}")


def check_condition(guards: Guards, entity: Entity, change: Change) -> None:
    """Raise `PreconditionFailedError` unless the condition holds, or `ConflictError`."""
    name = f"entity = {entity.entity_id!r:.200}"
    if guards.if_none_match:
        if entity.is_visible:
            raise PreconditionFailedError(f"{name}: it exists already")
        if entity.fields.is_expired and change.is_patch:
            raise ConflictError(f"{name}: it has expired, and a patch would restore it; put it")
    elif not entity.is_visible:
        raise PreconditionFailedError(f"{name}: there is none in this region")
    elif not _matches(entity, guards.if_match):
        raise PreconditionFailedError(f"{name}: it has changed since that ETag; read it again")
    if EVENT_TIME in change.written:
        _require_effect(name, entity, change)


def _require_effect(name: str, entity: Entity, change: Change) -> None:
    """Refuse an event that may stay hidden: the next writer's condition would then hold too."""
    if change.is_patch and entity.hidden_until >= 0 and not entity.exists:
        raise ConflictError(f"{name}: it was deleted, which hides a patch; put it")
    newest = entity.newest
    if newest is not None and event_stamp(change.written[EVENT_TIME]) <= newest.stamp:
        remedy = f"with a condition, give a later {EVENT_TIME}, or none"
        raise ConflictError(f"{name}: it has a write that is no earlier than this event; {remedy}")


def _matches(entity: Entity, if_match: str) -> bool:
    forms = (etag_of, content_etag_of)
    return if_match == _ANY or any(form(entity) in if_match for form in forms)


def _etag(entity: Entity, fingerprint: str) -> str:
    # The fingerprint lacks removals, and under merge rules 1 the versions that order fields.
    versions = ", ".join(entity.fields.version_texts())
    text = f"({fingerprint}, {entity.entity_type!a}, [{versions}])"
    return f'"{xxhash.xxh3_64_hexdigest(text.encode())}"'
