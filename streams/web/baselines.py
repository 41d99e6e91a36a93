"""HTTP routes of baselines.

============================  ==========================================================
route                         answer
============================  ==========================================================
GET  /baselines               what is held here, by name
POST /baselines               train a new one now and ship it; with {"id", "data"} (text or
                              JSON) or {"id", "data_base64"}, ship these bytes instead
============================  ==========================================================
"""

from typing import Any, Final

from aiohttp import web

from schemas.changes import check_text, dump_value
from schemas.errors import InvalidChangeError
from streams.links.io.baselines import Baselines
from streams.web.server.body import read_json
from streams.web.server.fields import base64_bytes, known_fields

ID_BYTES_MAX: Final = 200
DATA_BYTES_MIN: Final = 8  # zstd ignores a shorter dictionary
DATA_BYTES_MAX: Final = 1 << 20


def add_routes(app: web.Application, baselines: Baselines) -> None:
    """Add the routes."""

    async def show(_: web.Request) -> web.Response:
        return web.json_response(baselines.to_json())

    async def make(request: web.Request) -> web.Response:
        if await request.read() and (body := await read_json(request)):
            return web.json_response(await baselines.post(*_posted(body)))
        await baselines.withdraw()
        return web.json_response(await baselines.make())

    app.router.add_get("/baselines", show)
    app.router.add_post("/baselines", make)


def _posted(value: Any) -> tuple[str, bytes]:
    body = known_fields("body", value, ("id", "data", "data_base64"))
    if not 0 < check_text("id", body.get("id")) <= ID_BYTES_MAX:
        raise InvalidChangeError("id", body["id"], f"give 1 to {ID_BYTES_MAX} bytes")
    data = body.get("data")
    if (data is None) == ("data_base64" not in body):
        raise InvalidChangeError("data", data, "give either data or data_base64")
    if data is None:
        content = base64_bytes("data_base64", body["data_base64"])
    else:
        text = dump_value("data", data)
        content = (data if isinstance(data, str) else text).encode()
    if not DATA_BYTES_MIN <= len(content) <= DATA_BYTES_MAX:
        remedy = f"give {DATA_BYTES_MIN} to {DATA_BYTES_MAX:,} bytes"
        raise InvalidChangeError("data", f"{len(content):,} bytes", remedy)
    return body["id"], content
