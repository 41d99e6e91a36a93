"""Lets a demo's consoles cut links and kill regions: a small HTTP server on loopback."""

import json
from collections.abc import Mapping, Sequence
from typing import Any

from aiohttp import web

from connectors.embedded.host import LOOPBACK, free_port, local_address, port_in_use
from dwcp.demo.shaper import ShapedLink
from dwcp.demo.switch import RegionSwitch
from schemas.errors import InvalidChangeError
from streams.web.server.access import Access, AccessSettings
from streams.web.server.body import decode
from streams.web.server.dispatcher import dispatcher_of
from streams.web.server.statuses import json_error

Links = Mapping[tuple[str, str], Sequence[ShapedLink]]


class DemoControl:
    """Cuts and heals links, and kills and restarts regions, when somebody asks.

    Args:
        links: By (from, to); may grow.
        switches: Of the regions that may be killed, by name.

    Attributes:
        url: Where it listens.
    """

    def __init__(self, links: Links, switches: Mapping[str, RegionSwitch]) -> None:
        self._links = links
        self._switches = switches
        self._port = free_port()
        self.url = f"http://{local_address(self._port)}"
        self._runner: web.AppRunner | None = None

    async def start(self) -> None:
        """Listen on loopback, for this machine only."""
        app = web.Application()
        dispatcher_of(app).access = Access(AccessSettings("demo", {}))
        app.router.add_get("/links", self._show)
        app.router.add_post("/links", self._change)
        app.router.add_get("/regions", self._show_regions)
        app.router.add_post("/regions", self._switch_region)
        self._runner = web.AppRunner(app, access_log=None)
        await self._runner.setup()
        try:
            await web.TCPSite(self._runner, LOOPBACK, self._port).start()
        except OSError as error:
            raise port_in_use(self._port) from error

    async def stop(self) -> None:
        """Stop listening, and restart no region any more."""
        if self._runner is not None:
            await self._runner.cleanup()
        for switch in self._switches.values():
            await switch.cancel_start()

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

    async def _show_regions(self, _: web.Request) -> web.Response:
        if not self._switches:
            return _no_switches()
        rows = [
            {"region": name, "state": one.state, "url": one.region.url, "failure": one.failure}
            for name, one in self._switches.items()
        ]
        return web.json_response({"regions": rows})

    async def _switch_region(self, request: web.Request) -> web.Response:
        if not self._switches:
            return _no_switches()
        body = decode(await request.read(), json.loads)
        wanted = body if isinstance(body, dict) else {}
        name, is_killed = wanted.get("region"), wanted.get("is_killed")
        if not isinstance(name, str) or name not in self._switches:
            raise InvalidChangeError("region", name, f"give one of {', '.join(self._switches)}")
        if not isinstance(is_killed, bool):
            raise InvalidChangeError("is_killed", is_killed, "give true, or false to restart")
        switch = self._switches[name]
        await (switch.kill() if is_killed else switch.begin_restart())
        return await self._show_regions(request)


def _no_switches() -> web.Response:
    return json_error(404, "NotFound", "only the regions of `dwcp up` can be killed")
