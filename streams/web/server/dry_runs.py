"""Recognises a request for a dry run, so that no route carries it out by mistake.

An operation takes a dry run in one place and under one name, or not at all. Every other way of
asking is refused.
"""

import contextlib
import re
from collections.abc import Iterator
from typing import Final
from urllib.parse import parse_qsl

from schemas.errors import DwcpError, InvalidChangeError
from schemas.registry import MAGIC
from streams.web.api.fields import NO, YES
from streams.web.api.operation import (
    AnyOperation,
    DryRun,
)
from streams.web.server.call import Call

_OPTION_GROUPS: Final = ("options", "params", "parameters", "flags")
_NOT_LETTERS: Final = re.compile(r"[^a-z]")
_NAMES: Final = re.compile(
    r"(?!no).*dryrun.*|dry"
    r"|d[ryi]{1,3}[run]{2,4}"  # slips of the keyboard
    r"|validateonly|checkonly|simulate|preview|pretend|whatif|noop"  # as other tools say
)
_ORDINARY_WORDS: Final = ("dry", "simulate", "preview", "pretend")  # a field may hold anything
_IN_TEXT: Final = re.compile(rb"dry[-_ ]?run(?!\W{0,8}(false|0|no|off)\b)", re.IGNORECASE)
_NAME_CHARS_MAX: Final = 40


def names_dry_run(name: str) -> bool:
    """Tell whether a parameter or field is some spelling of `dry_run`."""
    letters = _NOT_LETTERS.sub("", name[:_NAME_CHARS_MAX].lower())
    return _NAMES.fullmatch(letters) is not None


def check_parameter(operation: AnyOperation, name: str, value: str) -> None:
    """Raise InvalidChangeError if a write would ignore this spelling of `dry_run` in its URL."""
    is_honoured = operation.dry_run is DryRun.IN_URL and name == "dry_run"
    if value.lower() not in (YES + NO if is_honoured else NO):
        raise InvalidChangeError(name, value, _remedy(operation))


def check_body(call: Call) -> None:
    """Raise InvalidChangeError if a write would ignore a dry run in its body."""
    if call.raw_body and not call.is_dry_run:
        check_fields(call.operation, _parse(call))


def add_remedy(operation: AnyOperation, error: DwcpError) -> None:
    """Say how to ask for a dry run, if one was refused as just another unknown field."""
    if operation.dry_run is DryRun.IN_URL and isinstance(error, InvalidChangeError):
        remedy = _remedy(operation)
        if names_dry_run(error.field) and error.remedy != remedy:
            error.args = (f"{error}; {remedy}",)


def check_fields(operation: AnyOperation, body: object) -> None:
    """As `check_body`, for a body that is already parsed."""
    if operation.dry_run is DryRun.IN_BODY and isinstance(body, dict):
        body = body | {"dry_run": None}  # the body's type checks this one
    for name, value in _fields(body):
        spelling = "" if isinstance(value, dict | list) else str(value).lower()
        if name.lower() in _ORDINARY_WORDS and spelling not in YES:
            continue
        if value and names_dry_run(name) and spelling not in NO:
            raise InvalidChangeError(name, value, _remedy(operation))


def _parse(call: Call) -> object:
    """A route that needs no body would also ignore a form, or JSON that a shell has mangled."""
    body = call.raw_body
    if body.startswith(MAGIC):  # an Avro event has only a user's data
        return None
    with contextlib.suppress(InvalidChangeError):
        if isinstance(fields := call.json(), dict):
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


def _remedy(operation: AnyOperation) -> str:
    if operation.dry_run is DryRun.IN_URL:
        return "nothing was changed; for a dry run, write ?dry_run=true in the URL instead"
    if operation.dry_run is DryRun.IN_BODY:
        return 'nothing was changed; for a dry run, write "dry_run": true in the body instead'
    return (
        f"{operation.name} has no dry run, so nothing was changed; "
        "leave this out to make the change"
    )
