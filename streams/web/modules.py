"""What a node runs with: `GET /config`, and routes of modules that are off.

These say so, and how to turn the module on.
"""

from collections.abc import Callable
from typing import Any, Final

from aiohttp import web

from streams.federation.figures import figures
from streams.web.server.access import Handler, json_error
from streams.web.server.body import read_json

Json = dict[str, Any]

_ONLY_MIRRORS: Final = "off at this node, which only mirrors: ask a node of `dwcp start`"


def add_off_routes(app: web.Application, setting: str, *paths: str) -> None:
    """Answer 404 `ModuleOff` at the paths of a module, and below them.

    Args:
        app: The node's web application.
        setting: What turns the module on.
        paths: Of the module's routes.
    """
    _refuse(app, (404, "ModuleOff", f"off at this node: set `{setting}: true`"), *paths)


def add_stateless_routes(app: web.Application, region: str, status: Callable[[], Json]) -> None:
    """Answer at the routes of state and links, on a node that has neither.

    Status codes and keys are those of a node that holds no partition and has no peer. Each empty
    answer has `module_off`, because Kafka may hold what this node does not read.
    """

    def empty(**body: Any) -> Handler:
        async def answer(_: web.Request) -> web.Response:
            return web.json_response(body | {"module_off": True})

        return answer

    async def show_figures(request: web.Request) -> web.StreamResponse:
        return await empty(**figures(status()))(request)

    async def make_baseline(request: web.Request) -> web.StreamResponse:
        if await request.read() and await read_json(request):  # these bytes would be lost
            return json_error(404, "ModuleOff", _ONLY_MIRRORS)
        return await empty(baseline=None)(request)

    router = app.router
    router.add_get("/entities", empty(entities=[], next=None))
    router.add_get("/deadletters", empty(letters=[], next=None))
    router.add_post("/state/verify", empty(region=region, is_equal=False, peers=[]))
    router.add_get("/links", empty(links=[], capacities=[]))
    router.add_get("/links/shape", empty(shapes=[]))
    router.add_post("/links/shape", empty(shapes=[]))
    router.add_get("/baselines", empty(made=0, held=[]))
    router.add_post("/baselines", make_baseline)
    alone = empty(region=region, peers=[], taking_state=[], giving_state=[], regions=[])
    router.add_get("/federation", alone)
    router.add_get("/federation/metrics", show_figures)
    router.add_get("/moves", empty(moves=[]))
    router.add_get("/consensus", empty(groups=[]))
    # Not 404, by which these say that there is no such entity or key.
    entities = ("/state", "/watch", "/federation/sync", "/federation/accounts")
    _refuse(app, (503, "PartitionNotHeld", f"state is {_ONLY_MIRRORS}"), *entities)
    _refuse(app, (503, "Unavailable", f"consensus is {_ONLY_MIRRORS}"), "/kv", "/sessions")
    _refuse(app, (404, "ModuleOff", _ONLY_MIRRORS), "/deadletters", "/federation", "/moves")
    _refuse(app, (404, "ModuleOff", _ONLY_MIRRORS), "/links/probe")


def _refuse(app: web.Application, error: tuple[int, str, str], *paths: str) -> None:
    """Answer with a status code, reason and message at paths and below, where no route does."""

    async def answer(_: web.Request) -> web.Response:
        return json_error(*error)

    for path in paths:
        app.router.add_route("*", path, answer)
        app.router.add_route("*", rf"{path}/{{rest:[\s\S]+}}", answer)
