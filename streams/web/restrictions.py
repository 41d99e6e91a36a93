"""Serves the retirement of nodes, whose restrictions and levels then no longer count."""

from aiohttp import web

from schemas.errors import InvalidChangeError
from streams.federation.io.levels import Levels
from streams.security.announcements import Announcement
from streams.security.io.region_restrictions import RegionRestrictions
from streams.web.api import peers as api
from streams.web.api.fields import Query
from streams.web.server.call import Call
from streams.web.server.dispatcher import bind


def add_routes(
    app: web.Application, region: str, restrictions: RegionRestrictions, levels: Levels
) -> None:
    """Add the route."""

    async def retire(call: Call[Query, api.NamedNodes]) -> object:
        names = sorted(set(call.body.nodes))
        await restrictions.lease.renew()
        retired = [one for name in names for one in _absent(name, restrictions)]
        await restrictions.retire(retired)
        older = await levels.retire(names, restrictions.own.node)
        return {"region": region, "retired": sorted(older | {one.node for one in retired})}

    bind(app, api.RETIRE, retire)


def _absent(name: str, restrictions: RegionRestrictions) -> list[Announcement]:
    """Return a name's announcements whose nodes do not run with them; none after a repeat."""
    named = [one for one in restrictions.announcements if one.node == name]
    absent = [
        announcement
        for announcement in named
        if announcement.key != restrictions.own.key
        and not announcement.is_running(restrictions.members)
    ]
    if named and not absent:
        raise InvalidChangeError("nodes", name, "it runs: change its file, and restart it")
    return absent
