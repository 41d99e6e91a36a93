"""Takes every request through the guards that its operation declares, and to its handler.

The order is: permission, room for the connection, a place in a queue, the body, demands that would
be ignored, a service's key-spaces, residency, the audit log, and the request's types. A route
without a declaration, such as one of Faust's, gets the defaults of `Operation`: administration.

The permission is confirmed again before each write of a stream, and after a read that has waited.
"""

import contextlib
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from functools import partial
from http import HTTPStatus
from typing import Any, Final, NamedTuple

from aiohttp import web
from aiohttp.typedefs import Handler
from prometheus_client.core import Metric
from prometheus_client.registry import Collector
from pydantic import BaseModel

from schemas.errors import DwcpError, InvalidChangeError
from schemas.levels import SERVICE_CREDENTIALS
from streams.federation.io.levels import Levels
from streams.web.api.operation import (
    READING,
    STREAMED,
    Answerer,
    AnyOperation,
    B_co,
    Data,
    H_co,
    Operation,
    Q_co,
    Shown,
    Urgency,
)
from streams.web.server import dry_runs
from streams.web.server.access import Access
from streams.web.server.audit import Auditor
from streams.web.server.body import BodyReader
from streams.web.server.bounds import Bounds, WebLimits
from streams.web.server.call import REGION, Call
from streams.web.server.credentials import Service
from streams.web.server.demands import DemandCheck
from streams.web.server.forwarding import Forwarder, Neighbours
from streams.web.server.lines import announce_progress, cut_lines
from streams.web.server.services import require_key_spaces
from streams.web.server.site import BoundedSite
from streams.web.server.statuses import CLIENT_CLOSED, error_response, http_error_response
from streams.web.server.traffic import OperationCounts, operation_metrics

_UNDECLARED: Final = "other"  # in metrics, so that clients cannot invent labels
_PROMPT_S: Final = 0.01  # a quicker read is spared the second check of its permission
_WITHOUT_PLACE: Final = (Urgency.URGENT, Urgency.WAITING)


class _Route(NamedTuple):
    """What is worked out once for all requests of a route."""

    operation: AnyOperation
    demands: DemandCheck | None  # None if no route matches
    counts: OperationCounts


class Dispatcher(Collector):
    """The only middleware of a web application. No handler runs for a request that it refuses.

    Its attributes are set before the server starts.

    Attributes:
        levels: Every answer has the region's level, so a client behind a load balancer learns from
            any node what all of them can do.
        counts: By the name of the operation.
    """

    def __init__(self, app: web.Application) -> None:
        self.access: Access | None = None
        self.site: BoundedSite | None = None
        self.auditor: Auditor | None = None
        self.bounds = Bounds(WebLimits())
        self.forwarder = Forwarder(Neighbours())
        self.levels: Levels | None = None
        self.counts: defaultdict[str, OperationCounts] = defaultdict(OperationCounts)
        self._router = app.router
        self._refusals: dict[str, DwcpError] = {}  # by the start of a path
        self._bodies = BodyReader()
        self._declared: dict[Handler, AnyOperation] = {}
        self._routes: dict[web.AbstractRoute, _Route] = {}
        self._calls: dict[object, Call] = {}  # by connection, which has one request at a time
        app.middlewares.insert(0, self._dispatch)
        app.on_response_prepare.append(self._begin_answer)
        app.cleanup_ctx.append(self._while_serving)

    def bind(self, operation: AnyOperation, handler: Callable[[Any], Awaitable[object]]) -> None:
        """See the function `bind`."""
        needs_owner = operation.is_read and operation.answerer is Answerer.OWNER

        async def handle(request: web.Request) -> web.StreamResponse:
            call = self._calls[request.protocol]
            if not call.is_parsed:
                call.parse()
            if needs_owner:
                answer = await self.forwarder.read(call, partial(handler, call))
            else:
                answer = await handler(call)
            if type(answer) is web.Response or isinstance(answer, web.StreamResponse):
                return answer
            if isinstance(answer, BaseModel):
                answer = answer.model_dump(mode="json", by_alias=True)
            return web.json_response(answer)

        self._declared[handle] = operation
        self._router.add_routes([web.route(operation.method, operation.path, handle)])

    def refuse_below(self, error: DwcpError, *operations: AnyOperation) -> None:
        """Answer with an error at the operations' paths and below, where nothing else answers."""
        for operation in operations:
            self._refusals[operation.template.partition("/{")[0] + "/"] = error

    def collect(self) -> Iterator[Metric]:
        """Yield the metrics of operations and connections."""
        yield from operation_metrics(self.counts)
        if self.site is not None:
            yield from self.site.metrics()

    @web.middleware
    async def _dispatch(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        arrived_s = time.monotonic()
        route = self._routes.get(request.match_info.route) or self._route_of(request)
        protocol = request.protocol
        call = self._calls[protocol] = Call(route.operation, request, self._confirm_access)
        status = CLIENT_CLOSED  # if it is cancelled
        try:
            response = await self._answer(route, call, handler)
            if call.connection is not None and not call.connection.is_admitted:
                response.force_close()  # its deadline would cut a later request off
            status = response.status
            if status == HTTPStatus.SERVICE_UNAVAILABLE and call.queues:
                await self.bounds.pace_refusal(call, arrived_s)
        except Exception as error:
            status = error.status if isinstance(error, web.HTTPException) else 500
            raise
        finally:
            del self._calls[protocol]
            if self.site is not None and call.connection is not None:
                self.site.admission.note_idle(call.connection)
            duration_s = (call.begun_s or time.monotonic()) - arrived_s - call.waited_s
            if call.begun_s is not None and status == CLIENT_CLOSED:
                status = 200  # that is how a stream usually ends
            route.counts.add(status, None if call.urgency is Urgency.WAITING else duration_s)
        return response

    async def _answer_checked(self, call: Call, handler: Handler) -> web.StreamResponse:
        """A read may have waited for a write that is newer than a rule or a credential's end."""
        began_s = time.monotonic()
        response = await handler(call.request)
        if call.operation.is_read and not response.prepared:
            await self._check_residency(call)
            if time.monotonic() - began_s > _PROMPT_S:
                call.confirm_access()
        return response

    def _confirm_access(self, call: Call) -> None:
        if self.access is not None:
            self.access.confirm(call)

    async def _check_service(self, service: Service, call: Call) -> None:
        """An older node would refuse the service, and would store its changes without its name."""
        if self.levels is not None and self.levels.region_level < SERVICE_CREDENTIALS.level:
            await self.levels.require(SERVICE_CREDENTIALS)
        if not call.is_parsed:
            call.parse()
        require_key_spaces(service, call)

    async def _check_residency(self, call: Call) -> None:
        if REGION not in call.request.headers or call.operation.shows is Shown.NOTHING:
            return
        await self.forwarder.gate.confirm()
        self.forwarder.gate.check(call)

    async def _answer(self, route: _Route, call: Call, handler: Handler) -> web.StreamResponse:
        operation, request = call.operation, call.request
        is_administrative = operation.is_audited and not operation.is_read
        auditor = self.auditor if is_administrative and route.demands is not None else None
        try:
            await self._admit(call)
            if route.demands is None:
                return await self._answer_unserved(call, handler)
            route.demands.check(call)
            if call.service is not None:
                await self._check_service(call.service, call)
            await self._check_residency(call)
            if auditor is not None and not call.is_dry_run:
                return await auditor.record(call, handler)
            return await self._answer_checked(call, handler)
        except DwcpError as error:
            return await _refuse(call, error, auditor)
        except web.HTTPClientError as error:
            return http_error_response(error, request)
        except ConnectionError:  # that is how a watch usually ends, and aiohttp would log it
            if not call.has_left:
                raise
            return web.Response(status=CLIENT_CLOSED)
        finally:
            call.leave_queue()
            call.drop_body()  # a traceback can keep the call until the next garbage collection

    async def _admit(self, call: Call) -> None:
        """Return once a request has its place and its body."""
        operation, request = call.operation, call.request
        is_authenticated = self.access is None or self.access.check(call)
        if self.site is not None:
            call.connection = self.site.enter(request, is_authenticated=is_authenticated)
            if call.is_forwarded and not operation.is_read:
                self.site.note_forwarded_write()
        is_unread = call.buffered_bytes > 0 and operation.body is not STREAMED
        if is_unread and not call.is_small:
            self._bodies.check_length(request, operation.body_limit)
        if isinstance(operation.urgency, Urgency):
            call.urgency = operation.urgency
        elif call.is_small:
            call.raw_body = await self._bodies.read(request, operation.body_limit)
            is_unread = False
            with contextlib.suppress(InvalidChangeError):  # it is refused in its turn
                call.parse()
                call.urgency = operation.urgency(call.query, call.body)
        if self.site is not None and call.connection and not call.connection.is_admitted:
            self.site.check_without_room(call, is_authenticated=is_authenticated)
        if call.urgency not in _WITHOUT_PLACE:
            await self.bounds.take_place(call)
        elif operation.is_read:  # nothing would bound the number of these bodies
            return
        if is_unread:
            call.raw_body = await self._bodies.read(request, operation.body_limit)

    async def _answer_unserved(self, call: Call, handler: Handler) -> web.StreamResponse:
        path = f"{call.request.path}/"
        if starts := [start for start in self._refusals if path.startswith(start)]:
            return error_response(self._refusals[max(starts, key=len)], call.operation)
        return await handler(call.request)  # 404 or 405

    def _route_of(self, request: web.Request) -> _Route:
        matched = request.match_info.route
        method = "GET" if request.method in READING else request.method
        if matched.resource is None:
            unserved: AnyOperation = Operation(method, "", "", permission=Data.NONE)
            return _Route(unserved, None, self.counts[_UNDECLARED])
        declared = self._declared.get(matched.handler)
        operation = declared or Operation(method, matched.resource.canonical, "")
        counts = self.counts[operation.name if declared else _UNDECLARED]
        route = _Route(operation, DemandCheck(operation), counts)
        if matched.method != "*":
            self._routes[matched] = route
        return route

    async def _while_serving(self, _: web.Application) -> AsyncIterator[None]:
        async with self.auditor.refusals.writing() if self.auditor else contextlib.nullcontext():
            yield

    async def _begin_answer(self, request: web.Request, response: web.StreamResponse) -> None:
        # A cache may otherwise reuse an answer (RFC 9111, 4.2.2), even a linearizable read.
        response.headers.setdefault("Cache-Control", "no-store")
        if self.levels is not None:
            response.headers["Dwcp-Level"] = str(self.levels.region_level)
        announce_progress(request, response)
        if streaming := self._calls.get(request.protocol):
            streaming.begun_s = time.monotonic()


async def _refuse(call: Call, error: DwcpError, auditor: Auditor | None) -> web.StreamResponse:
    if call.lines is not None:
        return await cut_lines(call.lines, error)
    dry_runs.add_remedy(call.operation, error)
    response = error_response(error, call.operation)
    if auditor is not None:
        auditor.note_refusal(call, error, response.status)
    return response


_DISPATCHER: Final = web.AppKey("dispatcher", Dispatcher)


def dispatcher_of(app: web.Application) -> Dispatcher:
    """Return an application's dispatcher; the first call installs it."""
    if _DISPATCHER not in app:
        app[_DISPATCHER] = Dispatcher(app)
    return app[_DISPATCHER]


def bind(
    app: web.Application,
    operation: Operation[Q_co, B_co, H_co],
    handler: Callable[[Call[Q_co, B_co, H_co]], Awaitable[object]],
) -> None:
    """Serve an operation. Its handler returns a JSON value or a response, or raises `DwcpError`."""
    dispatcher_of(app).bind(operation, handler)
