"""Reads the addresses that a request names: its host, and the origin of the page that sent it."""

from urllib.parse import SplitResult, urlsplit

from aiohttp import web


def is_of_our_own_page(request: web.Request) -> bool:
    """Tell whether a request names no origin, or the one that it is sent to."""
    origin = request.headers.get("Origin")
    return origin is None or split_url(origin).netloc == request.host


def split_url(url: str) -> SplitResult:
    """Split what a client sent; a malformed address names nothing."""
    try:
        parts = urlsplit(url)
        _ = parts.port  # checked only when it is read
    except ValueError:
        return urlsplit("")
    return parts
