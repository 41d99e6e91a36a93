"""The idempotency key and the condition of a `POST /state`, as its headers give them. Pure."""

import re
from collections.abc import Sequence
from typing import Final

from multidict import MultiMapping

from schemas.errors import InvalidChangeError
from streams.state.writes.requests import Guards

KEY: Final = "Idempotency-Key"
KEY_ALIAS: Final = "X-Idempotency-Key"
IF_MATCH: Final = "If-Match"
IF_NONE_MATCH: Final = "If-None-Match"
GUARDED: Final = "guarded"
"""A field of a change. Release 0.3.0 ignores the headers, but refuses an unknown field."""
KEY_CHARS_MAX: Final = 255
_FORMS: Final = {
    KEY: (
        rf"[ -~]{{1,{KEY_CHARS_MAX}}}",
        f"give 1 to {KEY_CHARS_MAX} printable ASCII characters, such as a UUID",
    ),
    IF_MATCH: (
        r'\*|"[!#-~]*"(?: *, *"[!#-~]*")*',
        "give * or the `etag` in a read's body, with its quotes; proxies may weaken the header",
    ),
    IF_NONE_MATCH: (r"\*", "give *, to write only if there is no such entity"),
}


def read_guards(headers: MultiMapping[str]) -> Guards:
    """Read a request's; raises `InvalidChangeError`."""
    key_name = KEY if KEY in headers else KEY_ALIAS
    key = _read(headers, key_name, *_FORMS[KEY])
    if_match = _read(headers, IF_MATCH, *_FORMS[IF_MATCH])
    if_none_match = _read(headers, IF_NONE_MATCH, *_FORMS[IF_NONE_MATCH])
    if if_match and if_none_match:
        raise InvalidChangeError(IF_MATCH, if_match, f"give it or {IF_NONE_MATCH}")
    return Guards(key, if_match, if_none_match)


def _read(headers: MultiMapping[str], name: str, form: str, remedy: str) -> str:
    if name not in headers:
        return ""
    value = ", ".join(headers.getall(name))
    if not re.fullmatch(form, value):
        raise InvalidChangeError(name, value, remedy)
    return value


def guard_headers(guards: Guards) -> dict[str, str]:
    """Return the headers to forward."""
    return {name: value for name, value in zip(_FORMS, guards, strict=True) if value}


def check_count(guards: Guards, changes: Sequence[object]) -> None:
    """Raise `InvalidChangeError` for a condition on several changes."""
    if guards.is_conditional and len(changes) > 1:
        name = IF_MATCH if guards.if_match else IF_NONE_MATCH
        remedy = "send one change with a condition"
        raise InvalidChangeError(name, guard_headers(guards)[name], remedy)


def take_guarded(change: object, guards: Guards) -> None:
    """Remove `guarded` from a change; raise `InvalidChangeError` if its headers were lost."""
    is_guarded = change.pop(GUARDED, False) if isinstance(change, dict) else False
    if not isinstance(is_guarded, bool):
        raise InvalidChangeError(GUARDED, is_guarded, "give true, or leave it out")
    if is_guarded and not guards.needs_owner:
        remedy = f"send one of the headers {', '.join(_FORMS)}, and let proxies pass it on"
        raise InvalidChangeError(GUARDED, is_guarded, remedy)
