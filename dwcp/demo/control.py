"""Lets the console of a demo's nodes cut links and heal them: a small HTTP server on loopback."""

import json
from collections.abc import Mapping, Sequence
from typing import Any

from aiohttp import web

from connectors.embedded.host import LOOPBACK, free_port, local_address, port_in_use
from dwcp.demo.shaper import ShapedLink
from streams.web.server.access import Access, AccessSettings
from streams.web.server.body import decode
from streams.web.server.dispatcher import dispatcher_of
from streams.web.server.statuses import json_error

Links = Mapping[tuple[str, str], Sequence[ShapedLink]]


class LinkControl:
    """Cuts and heals links when somebody asks.

    Args:
        links: By (from, to); may grow.

    Attributes:
        url: Where it listens.
    """

    def __init__(self, links: Links) -> None:
        self._links = links
        self._port = free_port()
        self.url = f"http://{local_address(self._port)}"
        self._runner: web.AppRunner | None = None

    async def start(self) -> None:
        """Listen on loopback, for this machine only."""
        app = web.Application()
        dispatcher_of(app).access = Access(AccessSettings("demo", {}))
        app.router.add_get("/links", self._show)
        app.router.add_post("/links", self._change)
        self._runner = web.AppRunner(app, access_log=None)
        await self._runner.setup()
        try:
            await web.TCPSite(self._runner, LOOPBACK, self._port).start()
        except OSError as error:
            raise port_in_use(self._port) from error

    async def stop(self) -> None:
        """Stop listening."""
        if self._runner is not None:
            await self._runner.cleanup()

    async def _show(self, _: web.Request) -> web.Response:
        return web.json_response({"links": [self._link(*ends) for ends in sorted(self._links)]})

    async def _change(self, request: web.Request) -> web.Response:
        body = decode(await request.read(), json.loads)
        wanted = body if isinstance(body, dict) else {}
        found = self._links.get((str(wanted.get("from")), str(wanted.get("to"))))
        if found is None or not isinstance(wanted.get("is_cut"), bool):
            return json_error(400, "InvalidChange", "send from, to and is_cut of a link of GET")
        for link in found:
            if wanted["is_cut"]:
                link.cut()
            else:
                link.heal()
        return await self._show(request)

    def _link(self, origin: str, target: str) -> dict[str, Any]:
        is_cut = any(link.is_cut for link in self._links[origin, target])
        return {"from": origin, "to": target, "is_cut": is_cut}
