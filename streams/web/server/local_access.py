"""Whom a port without tokens obeys."""

import ipaddress
from functools import lru_cache

from aiohttp import web

from schemas.access_errors import ForbiddenError
from streams.web.api.operation import Permission
from streams.web.server.call import Call
from streams.web.server.origins import is_of_our_own_page, split_url


def require_local(call: Call) -> None:
    """Refuse what a browser sends for a page of elsewhere (rebound names, forged posts)."""
    request = call.request
    if not _is_loopback(request.host):
        host = _hostname(request.host)
        raise ForbiddenError(
            f"this node accepts only local requests, not for host {host!r}: configure tokens"
        )
    # Browsers name their origin even for the console's modules, and a proxy may hide it from Host.
    is_public = call.operation.permission is Permission.ANYBODY and call.operation.is_read
    if not (is_public or is_of_our_own_page(request) or _is_of_local_proxy(request)):
        raise ForbiddenError(
            f"cross-origin requests from {request.headers['Origin']!r} are refused: "
            "behind a proxy, configure tokens"
        )


def _is_of_local_proxy(request: web.Request) -> bool:
    """Tell whether a page on this machine asks its own server. No script can set this header."""
    is_same_origin = request.headers.get("Sec-Fetch-Site") == "same-origin"
    return is_same_origin and _is_loopback(split_url(request.headers["Origin"]).netloc)


def _hostname(authority: str) -> str:
    return split_url(f"//{authority}").hostname or ""


@lru_cache(maxsize=16)  # parsing an address costs more than all other checks of a request
def _is_loopback(authority: str) -> bool:
    host = _hostname(authority)
    if host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False
