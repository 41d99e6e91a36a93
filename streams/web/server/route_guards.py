"""Guards that concern only some routes. Each route's are chosen once, when the server starts."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, NamedTuple

from aiohttp import web
from aiohttp.typedefs import Handler, Middleware

from streams.web.server.access import READING

ANY_METHOD: Final = "*"


class Operation(NamedTuple):
    """A route's method, and its path as it is declared, such as `/kv/{key}`."""

    method: str
    path: str

    @property
    def is_read(self) -> bool:
        """Whether all its requests only read."""
        return self.method in READING

    @property
    def name(self) -> str:
        """Such as `POST /state`; HEAD and OPTIONS count as GET."""
        return f"{'GET' if self.is_read else self.method} {self.path}"


GuardChoice = Callable[[Operation], Middleware | None]
"""Returns an operation's guard, or None if it needs none."""

_CHOICES: Final = web.AppKey("guard_choices", list[GuardChoice])


def add_route_guard(app: web.Application, choose: GuardChoice) -> None:
    """Offer a guard to all routes, also to later ones. Guards run in the order of these calls."""
    if _CHOICES not in app:
        app[_CHOICES] = []
        _add_dispatcher(app)
    app[_CHOICES].append(choose)


def _add_dispatcher(app: web.Application) -> None:
    guards: dict[web.AbstractRoute, list[Middleware]] = {}

    async def choose_guards(_: web.Application) -> None:
        for resource in app.router.resources():
            for route in resource:
                operation = Operation(route.method, resource.canonical)
                choices = (choose(operation) for choose in app[_CHOICES])
                guards[route] = [guard for guard in choices if guard is not None]

    @web.middleware
    def dispatch(request: web.Request, handler: Handler) -> Awaitable[web.StreamResponse]:
        route = request.match_info.route
        if route.resource is not None:  # otherwise the handler only answers 404 or 405
            for guard in reversed(guards[route]):
                handler = partial(guard, handler=handler)
        return handler(request)

    app.on_startup.append(choose_guards)
    app.middlewares.append(dispatch)
