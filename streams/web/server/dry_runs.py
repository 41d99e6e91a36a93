"""Recognises a request for a dry run, so that no route carries it out by mistake.

A route takes a dry run in one place and one spelling, or not at all. Every other way of asking is
refused. Honouring it would teach a spelling that a node of an older release ignores.
"""

import contextlib
import json
import re
from collections.abc import Iterator
from typing import Final
from urllib.parse import parse_qsl

from aiohttp import web

from schemas.errors import InvalidChangeError
from schemas.registry import MAGIC
from streams.web.server.body import is_dry_run

DRY_RUN_ROUTES: Final = (
    "/state",
    "/logs/{log}",
    "/logs/{log}/promote",
    "/links/shape",
    "/placements",
    "/mirror/failover",
    "/mirror/failback",
    "/mirror/promote",
    "/mirror/reverse",
    "/mirror/cutover",
    "/mirror/fence",
    "/mirror/handover",
    "/mirror/reconcile",
    "/deadletters/{number}/replay",
)
_TAKE_IT_IN_URL: Final = frozenset(f"POST {route}" for route in DRY_RUN_ROUTES)
_TAKES_IT_IN_BODY: Final = "POST /moves"
# These check their own fields, and are too busy to parse twice. A snapshot has only a user's bytes.
DATA_WRITES: Final = frozenset(
    {"POST /state", "POST /kv/{key}", "POST /logs/{log}", "PUT /logs/{log}/snapshot"}
)
_OPTION_GROUPS: Final = ("options", "params", "parameters", "flags")
_NOT_LETTERS: Final = re.compile(r"[^a-z]")
_NAMES: Final = re.compile(
    r"(?!no).*dryrun.*|dry"
    r"|d[ryi]{1,3}[run]{2,4}"  # slips of the keyboard
    r"|validateonly|checkonly|simulate|preview|pretend|whatif|noop"  # as other tools say
)
_ORDINARY_WORDS: Final = ("dry", "simulate", "preview", "pretend")  # a field may hold anything
_YES: Final = ("true", "1", "yes", "on")
_IN_TEXT: Final = re.compile(rb"dry[-_ ]?run(?!\W{0,8}(false|0|no|off)\b)", re.IGNORECASE)
_NAME_CHARS_MAX: Final = 40
_NO: Final = ("false", "0", "no", "off")


def names_dry_run(name: str) -> bool:
    """Tell whether a parameter or field is some spelling of `dry_run`."""
    letters = _NOT_LETTERS.sub("", name[:_NAME_CHARS_MAX].lower())
    return _NAMES.fullmatch(letters) is not None


def check_parameter(operation: str, name: str, value: str) -> None:
    """Raise InvalidChangeError if a write would ignore this spelling of `dry_run` in its URL."""
    is_honoured = operation in _TAKE_IT_IN_URL and (name, value) == ("dry_run", "true")
    if not is_honoured and value.lower() not in _NO:
        raise InvalidChangeError(name, value, _remedy(operation))


async def check_body(operation: str, request: web.Request) -> None:
    """Raise InvalidChangeError if a write would ignore a dry run in its body."""
    is_honoured = operation in _TAKE_IT_IN_URL and is_dry_run(request)
    if request.body_exists and not is_honoured:
        check_fields(operation, _parse(await request.read()))


def add_remedy(operation: str, error: InvalidChangeError) -> None:
    """Say how to ask for a dry run, if a route has refused one as just another unknown field."""
    remedy = _remedy(operation)
    if operation in _TAKE_IT_IN_URL and names_dry_run(error.field) and error.remedy != remedy:
        error.args = (f"{error}; {remedy}",)


def check_fields(operation: str, body: object) -> None:
    """As `check_body`, for a body that is already parsed."""
    for name, value in _fields(body):
        if (operation, name) == (_TAKES_IT_IN_BODY, "dry_run") and value is True:
            continue
        if name.lower() in _ORDINARY_WORDS and str(value).lower() not in _YES:
            continue
        if value and names_dry_run(name) and str(value).lower() not in _NO:
            raise InvalidChangeError(name, value, _remedy(operation))


def _parse(body: bytes) -> object:
    """A route that needs no body would also ignore a form, or JSON that a shell has mangled."""
    if body.startswith(MAGIC):  # an Avro event has only a user's data
        return None
    with contextlib.suppress(ValueError, RecursionError):
        if isinstance(fields := json.loads(body), dict):
            return fields
    if _IN_TEXT.search(body):
        return {"dry_run": "true"}
    return dict(parse_qsl(body.decode())) if body.isascii() else None


def _fields(body: object) -> Iterator[tuple[str, object]]:
    """Yield the fields that instruct the node. Anything deeper is a user's data."""
    if isinstance(body, dict):
        yield from body.items()
        for group in map(body.get, _OPTION_GROUPS):
            if isinstance(group, dict):
                yield from group.items()


def _remedy(operation: str) -> str:
    if operation in _TAKE_IT_IN_URL:
        return "nothing was changed; for a dry run, write ?dry_run=true in the URL instead"
    if operation == _TAKES_IT_IN_BODY:
        return 'nothing was changed; for a dry run, write "dry_run": true in the body instead'
    return f"{operation} has no dry run, so nothing was changed; leave this out to make the change"
