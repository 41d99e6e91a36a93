"""Whom a port without tokens obeys: our own user and root, if they ask for themselves.

Their proxies ask for others, and so do their browsers for pages of elsewhere.
"""

import asyncio
import re
from functools import lru_cache
from typing import Final
from weakref import WeakKeyDictionary

from aiohttp import HttpVersion11, web

from schemas.access_errors import ForbiddenError
from schemas.addresses import is_loopback
from streams.web.api.node import METRICS, READY
from streams.web.server.call import Call
from streams.web.server.origins import is_of_our_own_page, split_url
from transport.aio.callers import stranger_at

_REMEDY: Final = "set web.read_token and web.write_token on the node, and send one"
_PROXY_HEADER: Final = re.compile(
    r"forwarded|via|x-(original-)?forwarded(-.*)?|.*-(real|client|connecting)-ip"
    r"|x-envoy-external-address",
    re.IGNORECASE,
)

# By the task that serves a connection, so that the kernel is asked once for each.
_strangers: Final[WeakKeyDictionary[asyncio.Task[None], str | None]] = WeakKeyDictionary()


def require_local(call: Call) -> None:
    """Raise `ForbiddenError` for somebody else's request. Probes and scrapers may be anybody's."""
    is_for_all = call.operation is READY or call.operation is METRICS
    refusal = _foreign_host(call.request) if is_for_all else refusal_of(call.request)
    if refusal:
        raise ForbiddenError(f"without tokens, this node {refusal}: {_REMEDY}")


def refusal_of(request: web.Request) -> str | None:
    """Say what a port without tokens has against a request, as in "refuses ..."; None: nothing."""
    return _foreign_host(request) or _foreign_page(request) or _foreign_caller(request)


def _foreign_host(request: web.Request) -> str | None:
    """A page of elsewhere can bind its own name to loopback."""
    if _is_loopback(request.host):
        return None
    return f"accepts only local requests, not for host {_hostname(request.host)!r}"


def _foreign_page(request: web.Request) -> str | None:
    """An origin also differs where a proxy has replaced the host."""
    if is_of_our_own_page(request):
        return None
    return f"refuses cross-origin requests from {request.headers['Origin']!r}"


def _foreign_caller(request: web.Request) -> str | None:
    if header := next(filter(_is_of_proxy, request.headers), None):
        return f"refuses what a proxy has forwarded (header {header!r})"
    if request.version < HttpVersion11:  # a bare `proxy_pass` adds no header
        return "refuses HTTP/1.0, in which proxies such as nginx forward"
    if request.task not in _strangers:
        connection = request.get_extra_info("socket")
        _strangers[request.task] = stranger_at(connection) if connection else "a caller that left"
    stranger = _strangers[request.task]
    return stranger and f"obeys only its own user and root, not {stranger}"


@lru_cache(maxsize=64)
def _is_of_proxy(header: str) -> bool:
    return _PROXY_HEADER.fullmatch(header) is not None


def _hostname(authority: str) -> str:
    return split_url(f"//{authority}").hostname or ""


@lru_cache(maxsize=16)  # parsing an address costs more than all other checks of a request
def _is_loopback(authority: str) -> bool:
    return is_loopback(_hostname(authority))
