"""In a demo, the console can cut links and kill regions: this passes that on to who runs them."""

import aiohttp
from aiohttp import web

from schemas.errors import NodeError
from streams.web.api import console as api
from streams.web.server.call import Call
from streams.web.server.dispatcher import bind


def add_demo(app: web.Application, url: str) -> None:
    """Add the routes; `url` is the address of `dwcp.demo.control`."""

    async def pass_on(call: Call) -> web.Response:
        path = call.operation.path.removeprefix("/demo")
        try:
            async with (
                aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=5)) as session,
                session.request(call.method, f"{url}{path}", data=call.raw_body) as answer,
            ):
                return web.Response(
                    status=answer.status, body=await answer.read(), content_type="application/json"
                )
        except (aiohttp.ClientError, TimeoutError) as error:
            raise NodeError(f"the demo does not answer: {error}") from error

    bind(app, api.DEMO_LINKS, pass_on)
    bind(app, api.CUT_DEMO_LINK, pass_on)
    bind(app, api.DEMO_REGIONS, pass_on)
    bind(app, api.KILL_DEMO_REGION, pass_on)
