"""Serves the console's own files: the frame, one file for each page, and vendored libraries."""

import asyncio
from collections.abc import Iterable
from functools import cache
from pathlib import Path
from typing import Final

from aiohttp import web

from streams.web.openapi import description

FOLDER: Final = Path(__file__).parent
_TYPES: Final = {
    ".css": "text/css",
    ".html": "text/html",
    ".js": "text/javascript",
    ".svg": "image/svg+xml",
    ".woff2": "font/woff2",
}
# Nothing is loaded from elsewhere, and nobody may frame a page that has buttons.
_HEADERS: Final = {
    "Cache-Control": "no-cache",
    "Content-Security-Policy": "default-src 'self'; img-src 'self' data:; frame-ancestors 'none'",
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

    async def show_index(request: web.Request) -> web.Response:
        headers = _HEADERS | {"Vary": "Accept"}
        if "text/html" not in request.headers.get("Accept", "").lower():
            return web.json_response({"status": "OK"}, headers=headers)  # for old health checks
        return web.Response(text=index, content_type="text/html", headers=headers)

    async def show_file(request: web.Request) -> web.StreamResponse:
        path = served.get(request.match_info["name"])
        if path is None:
            raise web.HTTPNotFound
        return web.FileResponse(path, headers=_HEADERS | {"Content-Type": _TYPES[path.suffix]})

    async def describe(_: web.Request) -> web.Response:
        return web.json_response(text=await asyncio.to_thread(description))

    app.router.add_get("/openapi.json", describe)
    app.router.add_get("/", show_index)
    app.router.add_get("/console/{name:.+}", show_file)
