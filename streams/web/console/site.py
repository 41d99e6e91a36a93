"""Serves the console's own files: the frame, one file for each page, and vendored libraries."""

import asyncio
import base64
import hashlib
from collections.abc import Iterable
from functools import cache
from pathlib import Path
from typing import Final

from aiohttp import web

from streams.web.api import console as api
from streams.web.openapi import description
from streams.web.server.call import Call
from streams.web.server.dispatcher import bind

FOLDER: Final = Path(__file__).parent
_TYPES: Final = {
    ".css": "text/css",
    ".html": "text/html",
    ".js": "text/javascript",
    ".svg": "image/svg+xml",
    ".woff2": "font/woff2",
}
# The page's addresses are relative, so `/prefix` must become `/prefix/`. Only the browser knows the
# prefix, and it cannot find a script file before that.
_ADD_SLASH: Final = (
    'if (!location.pathname.endsWith("/")) '
    "location.replace(`${location.origin}${location.pathname}/${location.search}${location.hash}`)"
)
_ADD_SLASH_HASH: Final = base64.b64encode(hashlib.sha256(_ADD_SLASH.encode()).digest()).decode()
# Nothing is loaded from elsewhere, and nobody may frame a page that has buttons.
_HEADERS: Final = {
    "Cache-Control": "no-cache",
    "Content-Security-Policy": (
        f"default-src 'self'; script-src 'self' 'sha256-{_ADD_SLASH_HASH}'; "
        "img-src 'self' data:; frame-ancestors 'none'"
    ),
    "X-Content-Type-Options": "nosniff",
}


@cache
def _files() -> dict[str, Path]:
    return {
        path.relative_to(FOLDER).as_posix(): path
        for path in FOLDER.rglob("*")
        if path.suffix in _TYPES
    }


def add_site(app: web.Application, modules_off: Iterable[str]) -> None:
    """Serve the console at `/`, its files below `/console/`, the API's description beside it."""
    served = _files()
    pages = sorted(path.stem for path in (FOLDER / "pages").glob("*.js"))
    index = (FOLDER / "files" / "index.html").read_text().replace("PAGES", " ".join(pages))
    index = index.replace("MODULES_OFF", " ".join(modules_off))
    index = index.replace("ADD_SLASH", _ADD_SLASH)

    async def show_index(_: Call) -> web.Response:
        return web.Response(text=index, content_type="text/html", headers=_HEADERS)

    async def show_file(call: Call) -> web.StreamResponse:
        path = served.get(call.path["name"])
        if path is None:
            raise web.HTTPNotFound
        return web.FileResponse(path, headers=_HEADERS | {"Content-Type": _TYPES[path.suffix]})

    async def describe(_: Call) -> web.Response:
        return web.json_response(text=await asyncio.to_thread(description))

    bind(app, api.OPENAPI, describe)
    bind(app, api.INDEX, show_index)
    bind(app, api.FILE, show_file)
