"""HTTP routes of the consensus logs that services replicate; see docs/state/service-logs.md."""

from collections.abc import Mapping

from aiohttp import web

from streams.service_logs.errors import LogConflictError, LogGoneError, LogNotFoundError
from streams.service_logs.io.service import ServiceLogs
from streams.web.server.access import Handler, json_error
from streams.web.service_logs.reading import LogReads
from streams.web.service_logs.requests import failure
from streams.web.service_logs.writing import LogWrites


class ServiceLogRoutes:
    """Adds the handlers, and answers their refusals with a summary of the log."""

    def __init__(self, logs: ServiceLogs) -> None:
        self._logs = logs

    def add_to(self, app: web.Application) -> None:
        """Add the routes."""
        reads = LogReads(self._logs)
        writes = LogWrites(self._logs)
        app.router.add_get("/logs", reads.list_logs)
        app.router.add_get("/logs/{log:[^/]+}", self._answering(reads.entries))
        app.router.add_post("/logs/{log:[^/]+}", self._answering(writes.append))
        app.router.add_get("/logs/{log:[^/]+}/regions", self._answering(reads.compare))
        app.router.add_get("/logs/{log:[^/]+}/snapshot", self._answering(reads.snapshot))
        app.router.add_put("/logs/{log:[^/]+}/snapshot", self._answering(writes.snapshot))
        app.router.add_post("/logs/{log:[^/]+}/promote", self._answering(writes.promote))

    def _answering(self, handler: Handler) -> Handler:
        async def answer(request: web.Request) -> web.StreamResponse:
            try:
                return await handler(request)
            except LogNotFoundError as error:
                return json_error(404, "NotFound", str(error))
            except LogGoneError as error:
                return json_error(410, error.reason, str(error))
            except LogConflictError as error:
                status = 503 if error.is_retryable else 409
                return failure(status, error, self._summary(request.match_info["log"]))

        return answer

    def _summary(self, name: str) -> Mapping[str, object]:
        catalog = self._logs.catalog
        own = catalog.own(name)
        has_failover = own is None or catalog.settings.membership(name).epoch
        stored = catalog.latest(name) if has_failover else own
        return catalog.summary(stored) if stored else {}
