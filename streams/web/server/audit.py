"""Records administrative requests, which are all writes but those of users' data."""

import time
from collections.abc import Callable
from http import HTTPStatus
from typing import Any, Final

from aiohttp import web
from aiohttp.typedefs import Handler

from connectors.log import Log
from schemas.access_errors import AccessDeniedError, UnauthorizedError
from schemas.changes import dump_text, dump_value
from schemas.errors import DwcpError
from schemas.registry import MAGIC
from schemas.safe_text import safe_text
from streams.security.audit import read_acts, write_act
from streams.web.api.auditing import Audited, audited
from streams.web.api.operation import RawBody
from streams.web.server.call import Call
from streams.web.server.lines import lines_type
from streams.web.server.refusals import Caller, Refusal, RefusalLog
from streams.web.server.statuses import CLIENT_CLOSED

WHO_MAX: Final = 200  # characters
_NO_RIGHT: Final = "none"
_DENIALS: Final = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)


class Auditor:
    """A node's writer of the audit log. A request is recorded before it is carried out.

    Args:
        right_of: Says by what right a request was let in.
        is_open: The node demands no token, so a caller that it turns away has proved nothing.
    """

    def __init__(
        self,
        log: Log,
        region: str,
        node: str,
        right_of: Callable[[web.Request], str],
        *,
        is_open: bool = False,
    ) -> None:
        self.refusals = RefusalLog(log, region)
        self._log = log
        self._region = region
        self._node = node
        self._right_of = right_of
        self._is_open = is_open

    async def record(self, call: Call, handler: Handler) -> web.StreamResponse:
        """Record a request, let the handler answer it, and record if that fails."""
        request = call.request
        _check_values({"From": request.headers.get("From"), "path": request.path})
        content, undeclared_count = _content(call)
        counts = {"undeclared_fields": undeclared_count} if undeclared_count else {}
        number = await self._write(request, f"{request.method} {request.path}", content, **counts)
        call.has_audit_record = True
        try:
            response = await handler(request)
        except Exception as error:
            reason = error.reason if isinstance(error, DwcpError) else type(error).__name__
            failure = {"number": number, "error": _encodable(safe_text(error)), "reason": reason}
            await self._write(request, "failed", failure)
            raise
        if response.status >= HTTPStatus.BAD_REQUEST:
            await self._write(request, "failed", {"number": number, "error": response.status})
        return response

    def note_refusal(self, call: Call, error: DwcpError, status: int) -> None:
        """Record an administrative request that a guard has turned away; this does not wait."""
        is_callers_fault = HTTPStatus.BAD_REQUEST <= status < CLIENT_CLOSED
        is_only_checked = call.is_dry_run and status not in _DENIALS
        if call.has_audit_record or is_only_checked or not is_callers_fault:
            return
        caller = self._caller_of(error)
        origin = self._origin(call.request)
        if caller is Caller.UNKNOWN:
            origin["right"] = _NO_RIGHT
        refusal = Refusal(time.time(), origin, call.operation.name, status, error.reason)
        self.refusals.note(caller, refusal)

    async def show(self, call: Call) -> web.Response:
        """Answer with all acts, the oldest first."""
        lines = "".join(f"{dump_text(act)}\n" for act in await read_acts(self._log))
        return web.Response(text=lines, content_type=lines_type(call))

    def _caller_of(self, error: DwcpError) -> Caller:
        if not isinstance(error, AccessDeniedError):
            return Caller.WRITER
        if self._is_open or isinstance(error, UnauthorizedError):
            return Caller.UNKNOWN
        return Caller.READER

    def _origin(self, request: web.Request) -> dict[str, str | None]:
        """Return who has sent a request; `From` is what the client says of itself."""
        return {
            "node": self._node,
            "who": _encodable(request.headers.get("From", ""))[:WHO_MAX],
            "right": self._right_of(request),
            "address": request.remote,
        }

    async def _write(self, request: web.Request, act: str, content: Any, **counts: int) -> int:
        fields = {**self._origin(request), "act": act, **counts}
        return await write_act(self._log, self._region, time.time(), fields, content)


def _content(call: Call) -> Audited:
    """Return what the audit log keeps of a request's body; raises InvalidChangeError."""
    if isinstance(call.operation.body, RawBody) and call.raw_body.startswith(MAGIC):
        return Audited(f"an Avro event of {len(call.raw_body):,} bytes")
    body = call.json() if call.raw_body else None
    try:
        dump_text(body).encode()
    except (ValueError, RecursionError):
        _check_values(body)
        raise
    return audited(call.operation, body)


def _encodable(text: str) -> str:
    return text.encode(errors="backslashreplace").decode()


def _check_values(content: Any) -> None:
    """Raise InvalidChangeError for what Python reads but JSON cannot hold, such as NaN."""
    if isinstance(content, dict):
        for name, value in content.items():
            dump_value(name, value)
    dump_value("body", content)
