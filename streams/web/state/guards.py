"""The idempotency key and the condition of a `POST /state`, as its headers give them. Pure."""

import re
from collections.abc import Sequence
from typing import Any, Final, NamedTuple, Self

from multidict import MultiMapping

from schemas.errors import ConflictError, InvalidChangeError, PreconditionFailedError
from streams.state.crdt.entity import Entity
from streams.web.state.documents import etag_of

KEY: Final = "Idempotency-Key"
KEY_ALIAS: Final = "X-Idempotency-Key"
IF_MATCH: Final = "If-Match"
IF_NONE_MATCH: Final = "If-None-Match"
GUARDED: Final = "guarded"
"""A field of a change. Release 0.3.0 ignores the headers, but refuses an unknown field."""
_ANY: Final = "*"
_FORMS: Final = {
    KEY: (r"[ -~]{1,255}", "give 1 to 255 printable ASCII characters, such as a UUID"),
    IF_MATCH: (r'\*|"[!#-~]*"(?: *, *"[!#-~]*")*', "give a read's ETag, with its quotes, or *"),
    IF_NONE_MATCH: (r"\*", "give *, to write only if there is no such entity"),
}


class Guards(NamedTuple):
    """The values of the three headers; an absent one is empty."""

    key: str = ""
    if_match: str = ""
    if_none_match: str = ""

    @classmethod
    def of(cls, headers: MultiMapping[str]) -> Self | None:
        """Read a request's; None if it has none. Raises `InvalidChangeError`."""
        key_name = KEY if KEY in headers else KEY_ALIAS
        values = {
            name: ", ".join(headers.getall(name, ()))
            for name in (key_name, IF_MATCH, IF_NONE_MATCH)
        }
        for name, (form, remedy) in zip(values, _FORMS.values(), strict=True):
            if name in headers and not re.fullmatch(form, values[name]):
                raise InvalidChangeError(name, values[name], remedy)
        if values[IF_MATCH] and values[IF_NONE_MATCH]:
            raise InvalidChangeError(IF_MATCH, values[IF_MATCH], f"give it or {IF_NONE_MATCH}")
        return cls(*values.values()) if any(values.values()) else None

    @property
    def headers(self) -> dict[str, str]:
        """Those to forward."""
        return {name: value for name, value in zip(_FORMS, self, strict=True) if value}

    @property
    def is_conditional(self) -> bool:
        """Whether there is a condition."""
        return bool(self.if_match or self.if_none_match)

    def check_count(self, changes: Sequence[object]) -> None:
        """Raise `InvalidChangeError` for a condition on several changes."""
        if self.is_conditional and len(changes) > 1:
            name = IF_MATCH if self.if_match else IF_NONE_MATCH
            raise InvalidChangeError(name, self.headers[name], "send one change with a condition")

    def check(self, entity: Entity, change: dict[str, Any]) -> None:
        """Raise `PreconditionFailedError` unless the condition holds, or `ConflictError`."""
        name = f"entity = {entity.entity_id!r:.200}"
        if self.if_none_match:
            if entity.is_visible:
                raise PreconditionFailedError(f"{name}: it exists already")
            if entity.fields.is_expired and "document" not in change:
                raise ConflictError(f"{name}: it has expired, and a patch would restore it; put it")
        elif not entity.is_visible:
            raise PreconditionFailedError(f"{name}: there is none in this region")
        elif self.if_match != _ANY and etag_of(entity) not in self.if_match:
            raise PreconditionFailedError(f"{name}: it has changed since that ETag; read it again")


def take_guarded(change: object, guards: Guards | None) -> None:
    """Remove `guarded` from a change; raise `InvalidChangeError` if its headers were lost."""
    is_guarded = change.pop(GUARDED, False) if isinstance(change, dict) else False
    if not isinstance(is_guarded, bool):
        raise InvalidChangeError(GUARDED, is_guarded, "give true, or leave it out")
    if is_guarded and guards is None:
        remedy = f"send one of the headers {', '.join(_FORMS)}, and let proxies pass it on"
        raise InvalidChangeError(GUARDED, is_guarded, remedy)
