"""Tells a node's answers from those of a proxy or gateway in front of it."""

import json
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import unquote

import aiohttp

from schemas.errors import NodeError

# Every release answers a route with one of these fields. `/*` stands for all other paths below.
_FIELDS: Final = {
    "/baselines": ("baseline", "held"),
    "/config": ("kafka",),
    "/federation": ("peers", "region"),
    "/federation/*": ("region", "regions", "granted_by", "released"),
    "/keys/destroy": ("keys",),
    "/keys/rewrap": ("keys",),
    "/kv/*": ("value",),
    "/links": ("links",),
    "/links/shape": ("shapes",),
    "/logs/*": ("log",),
    "/mirror": ("topics", "target"),
    "/mirror/checksum": ("sum",),
    "/mirror/cutover": ("warnings", "problems"),
    "/mirror/failback": ("moved", "reports", "is_single", "rules"),
    "/mirror/failover": ("moved", "reports", "is_single", "rules"),
    "/mirror/fence": ("acls",),
    "/mirror/forget-acls": ("forgotten",),
    "/mirror/groups": ("groups", "group"),
    "/mirror/groups/remove": ("group",),
    "/mirror/pause": ("topic",),
    "/mirror/promote": ("topic",),
    "/mirror/ranges": ("ranges",),
    "/mirror/readiness": ("views", "verdict", "region", "groups"),
    "/mirror/reconcile": ("findings",),
    "/mirror/remove": ("topic",),
    "/mirror/repeats": ("repeats",),
    "/mirror/resume": ("topic",),
    "/mirror/reverse": ("topic", "settings"),
    "/mirror/settings/undo": ("warnings",),
    "/mirror/stranded": ("records",),
    "/mirror/translate": ("partitions",),
    "/moves": ("moves", "path"),
    "/moves/cancel": ("path",),
    "/sessions/*": ("session",),
    "/state": ("stored", "token", "entity", "ahead"),
    "/state/*": ("document", "is_equal"),
    "/status": ("region",),
}
_NAME_FIELDS: Final = {"state": "entity", "kv": "key"}
_KEEPING_METHOD: Final = (HTTPStatus.TEMPORARY_REDIRECT, HTTPStatus.PERMANENT_REDIRECT)


def parse_answer(target: str, text: str) -> dict[str, Any]:
    """Return the body of a successful request for a path and query.

    Raises:
        ValueError: It is not a node's.
        NodeError: It is about another entity or key.
    """
    path = target.partition("?")[0]
    root, _, name = path.removeprefix("/").partition("/")
    fields = _FIELDS.get(path, _FIELDS.get(f"/{root}/*") if name else None)
    body = json.loads(text)
    if not isinstance(body, dict) or (fields and body.keys().isdisjoint(fields)):
        raise ValueError(f"this is not a node's answer: {text!r:.200}")
    answered = body.get(_NAME_FIELDS.get(root))
    if name and answered not in (None, unquote(name)):
        raise NodeError(
            f"{unquote(name)!r} reached the node as {answered!r}: let proxies keep paths unchanged"
        )
    return body


def parse_refusal(text: str) -> dict[str, Any] | None:
    """Return the body of a failed request, or None if it is not a node's."""
    try:
        body = json.loads(text)
    except ValueError:
        return None
    match body:
        case {"error": {"reason": str(), "message": str()}}:
            return dict(body)
    return None


def redirect_guard() -> aiohttp.TraceConfig:
    """Return a hook that raises `NodeError` where aiohttp would repeat a POST as a GET."""

    async def check(_: object, __: object, redirect: aiohttp.TraceRequestRedirectParams) -> None:
        response = redirect.response
        if redirect.method == "GET" or response.status in _KEEPING_METHOD:
            return
        response.close()
        raise NodeError(
            f"{redirect.url} redirects to {response.headers.get('Location')}: use that address",
            status=response.status,
            may_be_done=response.status == HTTPStatus.SEE_OTHER,
        )

    hooks = aiohttp.TraceConfig()
    hooks.on_request_redirect.append(check)
    return hooks
