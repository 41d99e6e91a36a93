"""Refuses a token, bound, filter, condition, lifetime or dry run that a route would ignore.

Other unknown parameters and headers are accepted: programs send them, and lose nothing.
"""

import difflib
import re
from collections.abc import Mapping
from typing import Any, Final

from aiohttp import web
from aiohttp.typedefs import Middleware

from schemas.errors import InvalidChangeError
from schemas.tokens import read_token
from streams.web.server import dry_runs
from streams.web.server.access import READING, Handler
from streams.web.server.body import read_json
from streams.web.server.route_guards import ANY_METHOD, Operation

_READS: Final = ("GET /state", "GET /state/{entity}", "GET /watch", "GET /answers/{path}")
_HONOURED_BY: Final[Mapping[str, tuple[str, ...]]] = {
    "token": (*_READS, "POST /state"),
    "max_staleness_s": _READS,
    "on_stale": _READS,
    "where": ("GET /state", "GET /watch", "GET /answers/{path}"),
    "dry_run": (),  # see `dry_runs`
    "changed_from": ("GET /kv/{key}", "GET /answers/{path}"),
    "expected": (),
}
_SYNONYMS: Final = {"after": "token", "stale": "", "maxstale": "max_staleness_s"}
_SIMILARITY_MIN: Final = 0.8
_CONDITION: Final = 'use If-Match or If-None-Match on POST /state, or "expected" in a POST /kv/KEY'
_FRESHNESS: Final = ("token", "max_staleness_s")
# These use replicated data, but do not wait for it. /kv has `refuse_freshness`.
_MAY_BE_STALE: Final = (
    "GET /entities",
    "GET /federation/accounts/{region}/{kind}",
    "GET /federation/sync/{entity}",
    "GET /logs",
    "GET /logs/{log}",
    "GET /placements",
    "POST /federation/grant",
    "POST /federation/release",
)
# RFC 9110 has a write ignore If-Modified-Since and If-Range.
_WRITE_CONDITIONS: Final = ("If-Match", "If-None-Match", "If-Unmodified-Since")
_OWN_NAMES: Final = {
    "POST /state": ("If-Match", "If-None-Match"),
    "GET /state": ("after",),  # an id; elsewhere it is a token under the CLI's name
    "GET /kv": ("after",),
    "GET /state/{entity}": ("If-Match",),
}
# The fields of a write that hold its lifetime, and its content.
_LIFETIME_FIELDS: Final = {
    "POST /state": ("ttl_s", "document"),
    "POST /kv/{key}": ("ttl_ms", "value"),
}
_LIFETIME: Final = re.compile(r"ttl[_-]?(s|ms|seconds)?", re.IGNORECASE)
_FILES: Final = "/console/{name}"  # aiohttp evaluates conditions on files


def demands_guard(operation: Operation) -> Middleware | None:
    """Return a guard that raises InvalidChangeError before the route does anything."""
    if operation.method == ANY_METHOD or operation.path == _FILES:
        return None
    asked = operation.name
    own_names = _OWN_NAMES.get(asked, ())
    checks_body = not operation.is_read and asked not in dry_runs.DATA_WRITES

    async def check(request: web.Request, handler: Handler) -> web.StreamResponse:
        for name in _conditions(request):
            if name not in own_names:
                raise InvalidChangeError(name, request.headers[name], _CONDITION)
        for name, value in request.query.items():
            if name not in own_names:
                _check_parameter(asked, name, value)
            if asked in _LIFETIME_FIELDS and _LIFETIME.fullmatch(name):
                _check_lifetime(asked, name, value, await read_json(request))
        if checks_body:
            await dry_runs.check_body(asked, request)
        try:
            return await handler(request)
        except InvalidChangeError as error:
            dry_runs.add_remedy(asked, error)
            raise

    return check


def _check_lifetime(asked: str, name: str, value: str, body: object) -> None:
    """Refuse a lifetime in the URL, unless each write has its own or is a delete."""
    if value in ("", "0", "null") or not isinstance(body, dict):
        return
    lifetime, content = _LIFETIME_FIELDS[asked]
    writes = body.get("changes")
    for write in writes if isinstance(writes, list) else [body]:
        if isinstance(write, dict) and lifetime not in write and write.get(content, "") is not None:
            raise InvalidChangeError(name, value, f'give "{lifetime}" in the body, not in the URL')


def _conditions(request: web.Request) -> list[str]:
    if request.method not in READING:
        return [name for name in _WRITE_CONDITIONS if name in request.headers]
    # A read's whole answer meets all others.
    return [] if request.headers.get("If-Match", "*") == "*" else ["If-Match"]


def refuse_freshness(request: web.Request, remedy: str) -> None:
    """Raise InvalidChangeError for a token, or for a read's bound on staleness."""
    refused = _FRESHNESS if request.method in READING else ("token",)
    for name, value in request.query.items():
        demand = _demand_of(name)
        if demand in refused and not _is_harmless(request.method, demand, value):
            raise InvalidChangeError(name, value, remedy)


def refuse_in_body(fields: Mapping[str, Any], remedy: str) -> None:
    """Raise InvalidChangeError for a demand among fields that `POST /state` does not read."""
    dry_runs.check_fields("POST /state", fields)
    for name, value in fields.items():
        if value not in (None, "", False) and _demand_of(name):
            raise InvalidChangeError(name, value, remedy)


def _check_parameter(asked: str, name: str, value: str) -> None:
    demand = "dry_run" if dry_runs.names_dry_run(name) else _demand_of(name)
    if not demand or _is_harmless(asked, demand, value):
        return
    if demand == "dry_run":
        dry_runs.check_parameter(asked, name, value)
        return
    if asked not in (routes := _HONOURED_BY[demand]):
        if demand in _FRESHNESS and asked not in _MAY_BE_STALE:
            return
        takers = ", ".join(route for route in routes if "/answers" not in route)
        remedy = f"{asked} would ignore it: leave it out; it is for {takers}"
        raise InvalidChangeError(name, value, remedy if routes else _CONDITION)
    if name != demand:
        raise InvalidChangeError(name, value, f"there is no such parameter: write {demand}")


def _demand_of(name: str) -> str:
    """Return the demand that a name is, or is a misspelling of; else nothing."""
    if name in _HONOURED_BY:
        return name
    letters = re.sub(r"[^a-z]", "", name[:100].lower())
    if "staleness" in letters:
        return "max_staleness_s"
    if letters in _SYNONYMS:
        return _SYNONYMS[letters]
    demands = {demand.replace("_", ""): demand for demand in _HONOURED_BY}
    similar = difflib.get_close_matches(letters, demands, 1, _SIMILARITY_MIN)
    return demands[similar[0]] if similar else ""


def _is_harmless(asked: str, demand: str, value: str) -> bool:
    if demand == "dry_run":
        return asked.startswith("GET")
    if demand == "token":  # one that names no writes is somebody else's, such as a proxy's
        try:
            return not any(read_token(value).values())
        except InvalidChangeError:
            return True
    # Without a token or a bound, which are checked, `on_stale` asks for nothing.
    return not value or (demand == "on_stale" and asked not in _READS)
