"""Refuses a token, bound, filter, condition, lifetime or dry run that a route would ignore.

Other unknown parameters and headers are accepted: programs send them, and lose nothing.
"""

import difflib
import re
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import unquote

from aiohttp import web

from connectors.urls import PATH_HEADER
from schemas.errors import InvalidChangeError
from schemas.tokens import read_token
from streams.web.api.operation import (
    AnyOperation,
    Lifetime,
    Queue,
    all_operations,
)
from streams.web.api.parsing import names_of
from streams.web.server import dry_runs
from streams.web.server.call import Call

_DEMANDS: Final = (
    "token",
    "max_staleness_s",
    "on_stale",
    "where",
    "dry_run",
    "changed_from",
    "expected",
)
_DEMANDS_BY_LETTERS: Final = {demand.replace("_", ""): demand for demand in _DEMANDS}
_SYNONYMS: Final = {"after": "token", "maxstale": "max_staleness_s"}
_SIMILARITY_MIN: Final = 0.8
_CONDITION: Final = 'use If-Match or If-None-Match on POST /state, or "expected" in a POST /kv/KEY'
_FRESHNESS: Final = ("token", "max_staleness_s")
# RFC 9110 has a write ignore If-Modified-Since and If-Range.
_WRITE_CONDITIONS: Final = ("If-Match", "If-None-Match", "If-Unmodified-Since")
_LIFETIME: Final = re.compile(r"ttl[_-]?(s|ms|seconds)?", re.IGNORECASE)


class DemandCheck:
    """The check of one operation, which honours only the demands that its types declare."""

    def __init__(self, operation: AnyOperation) -> None:
        self._operation = operation
        self._parameters = names_of(operation.query)
        # A read's whole answer meets all other conditions.
        conditions = ("If-Match",) if operation.is_read else _WRITE_CONDITIONS
        self._conditions = [name for name in conditions if name not in names_of(operation.headers)]
        # Writes of data refuse unknown fields themselves, and are too busy to be parsed twice.
        is_data = operation.queue is not Queue.SHARED and not operation.is_audited
        self._checks_body = not operation.is_read and not (is_data and operation.body)

    def check(self, call: Call) -> None:
        """Raise InvalidChangeError before the handler does anything."""
        request = call.request
        if PATH_HEADER in request.headers:
            _check_path(request)
        for name in self._conditions:
            value = request.headers.get(name)
            if value is not None and not (self._operation.is_read and value == "*"):
                raise InvalidChangeError(name, value, _CONDITION)
        if request.rel_url.raw_query_string:
            for name, value in request.query.items():
                if name not in self._parameters:
                    self._check_demand(name, value)
                    self._check_slip(call, name, value)
        if self._checks_body:
            dry_runs.check_body(call)

    def _check_demand(self, name: str, value: str) -> None:
        operation = self._operation
        demand = "dry_run" if dry_runs.names_dry_run(name) else _demand_of(name)
        if demand == "dry_run":
            if not operation.is_read:
                dry_runs.check_parameter(operation, name, value)
            return
        if not demand or _asks_nothing(demand, value):
            return
        if demand in self._parameters:
            raise InvalidChangeError(name, value, f"there is no such parameter: write {demand}")
        if operation.is_read and not _named_demand(name):
            return  # it only resembles a parameter of other routes, as `there` does `where`
        # Without a token or a bound, which are checked, `on_stale` asks for nothing.
        if demand == "on_stale" or (demand in _FRESHNESS and not operation.may_be_stale):
            return
        takers = [taker.name for taker in all_operations() if demand in names_of(taker.query)]
        remedy = f"{operation.name} would ignore it: leave it out; it is for {', '.join(takers)}"
        raise InvalidChangeError(name, value, remedy if takers else _CONDITION)

    def _check_slip(self, call: Call, name: str, value: str) -> None:
        if self._operation.lifetime and _LIFETIME.fullmatch(name):
            _check_lifetime(self._operation.lifetime, name, value, call.json())
        meant = self._operation.query.near_misses
        similar = difflib.get_close_matches(name[:100].lower(), meant, 1, _SIMILARITY_MIN)
        if value and similar:
            remedy = f"there is no such parameter: write {meant[similar[0]]}"
            raise InvalidChangeError(name, value, remedy)


def _check_path(request: web.Request) -> None:
    """A proxy that merges slashes or resolves dots would have us use another entity or key."""
    sent = unquote(request.headers[PATH_HEADER])
    if sent != unquote(request.rel_url.raw_path):
        remedy = f"it reached the node as {request.path!r}: let proxies keep paths unchanged"
        raise InvalidChangeError("path", sent, remedy)


def _check_lifetime(fields: Lifetime, name: str, value: str, body: object) -> None:
    """Refuse a lifetime in the URL, unless each write has its own or is a delete."""
    if value in ("", "0", "null") or not isinstance(body, dict):
        return
    lifetime, content = fields
    writes = body.get("changes")
    for write in writes if isinstance(writes, list) else [body]:
        if isinstance(write, dict) and lifetime not in write and write.get(content, "") is not None:
            raise InvalidChangeError(name, value, f'give "{lifetime}" in the body, not in the URL')


def refuse_freshness(call: Call, remedy: str) -> None:
    """Raise InvalidChangeError for a token, or for a read's bound on staleness."""
    refused = _FRESHNESS if call.operation.is_read else ("token",)
    for name, value in call.request.query.items():
        demand = _demand_of(name)
        if demand in refused and not _asks_nothing(demand, value):
            raise InvalidChangeError(name, value, remedy)


def refuse_in_body(operation: AnyOperation, fields: Mapping[str, Any], remedy: str) -> None:
    """Raise InvalidChangeError for a demand among fields that an operation does not read."""
    dry_runs.check_fields(operation, fields)
    for name, value in fields.items():
        if value not in (None, "", False) and _demand_of(name):
            raise InvalidChangeError(name, value, remedy)


def _demand_of(name: str) -> str:
    """Return the demand that a name is, or is a misspelling of; else nothing."""
    if demand := _named_demand(name):
        return demand
    letters = _letters(name)
    if letters == "stale":  # a flag of its own, which resembles `on_stale`
        return ""
    similar = difflib.get_close_matches(letters, _DEMANDS_BY_LETTERS, 1, _SIMILARITY_MIN)
    return _DEMANDS_BY_LETTERS[similar[0]] if similar else ""


def _named_demand(name: str) -> str:
    """Return the demand that a name or its synonym is, in any case and punctuation."""
    letters = _letters(name)
    if "staleness" in letters:
        return "max_staleness_s"
    return _SYNONYMS.get(letters) or _DEMANDS_BY_LETTERS.get(letters, "")


def _letters(name: str) -> str:
    return re.sub(r"[^a-z]", "", name[:100].lower())


def _asks_nothing(demand: str, value: str) -> bool:
    if demand == "token":  # one that names no writes is somebody else's, such as a proxy's
        try:
            return not any(read_token(value).values())
        except InvalidChangeError:
            return True
    return not value
