"""Handlers of resource sharing; see docs/services/placement.md."""

from collections.abc import Callable, Collection

from aiohttp import web

from streams.links.io.queries import Json
from streams.resources.io.lending import Lending
from streams.web.api import resources as api
from streams.web.api.fields import Query
from streams.web.server.call import Call
from streams.web.server.dispatcher import bind


def add_routes(
    app: web.Application, lending: Lending, regions: Callable[[], Collection[str]]
) -> None:
    """Add the routes; `regions` returns all that are known, ours too."""

    async def grant(call: Call[Query, api.GrantBody]) -> Json:
        return await lending.grant(call.body.id, call.body.region, call.body.ttl_s, regions())

    async def release(call: Call[Query, api.ReleaseBody]) -> api.Released:
        return api.Released(id=call.body.id, released=await lending.release(call.body.id))

    async def balance(call: Call) -> Json:
        return await lending.balance(call.path["region"], call.path["kind"])

    bind(app, api.GRANT, grant)
    bind(app, api.RELEASE, release)
    bind(app, api.SHOW_ACCOUNT, balance)
