"""HTTP routes of images and guests that move.

============================  ==========================================================
route                         answer
============================  ==========================================================
GET  /moves                   the moves that this node began, the oldest first
POST /moves                   begins one: {"path": "vm/web.img", "to": "us-east"}; also "node",
                              where the region has several, "target_path", "dry_run" and
                              "slow_down". The same again finds the one that is under way
POST /moves/cancel            ends one: {"id": "1f0c..."}; what has arrived stays for the next try
============================  ==========================================================

Ask the node that has the image.
"""

from collections.abc import Sequence
from typing import Any

from aiohttp import web

from schemas.errors import InvalidChangeError, MoveError
from streams.move.mover import Mover
from streams.move.status import MoveOptions, MoveOrder
from streams.web.server.access import json_error
from streams.web.server.body import read_json


def add_routes(app: web.Application, mover: Mover) -> None:
    """Add the routes."""

    async def show(_: web.Request) -> web.Response:
        return web.json_response({"moves": mover.to_json()})

    async def begin(request: web.Request) -> web.Response:
        body = await read_json(request)
        fields = _texts(body, ("path", "to"), ("node", "target_path"), MoveOptions._fields)
        options = MoveOptions(*(body.get(name, False) for name in MoveOptions._fields))
        return web.json_response(mover.start(MoveOrder(**fields), options).to_json())

    async def cancel(request: web.Request) -> web.Response:
        fields = _texts(await read_json(request), ("id",))
        try:
            move = await mover.cancel(fields["id"])
        except MoveError as error:  # it came too late, and the node is well
            return json_error(409, error.reason, str(error))
        return web.json_response(move.to_json())

    app.router.add_get("/moves", show)
    app.router.add_post("/moves", begin)
    app.router.add_post("/moves/cancel", cancel)


def _texts(
    body: Any, needed: Sequence[str], more: Sequence[str] = (), flags: Sequence[str] = ()
) -> dict[str, str]:
    """Check the fields of a body, and return its texts."""
    if not isinstance(body, dict):
        raise InvalidChangeError("body", body, "send an object")
    known = [*needed, *more, *flags]
    for name in (*needed, *body):
        if name not in known:
            raise InvalidChangeError(name, body[name], f"known are {', '.join(known)}")
        if name in flags and not isinstance(body[name], bool):
            raise InvalidChangeError(name, body[name], "give true or false")
        if name not in flags and not isinstance(body.get(name), str):
            raise InvalidChangeError(name, body.get(name), "give a string")
    return {name: value for name, value in body.items() if name not in flags}
