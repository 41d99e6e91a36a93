"""Records administrative requests, which are all writes but those of users' data."""

import time
from collections.abc import Callable
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any

from aiohttp import web
from aiohttp.typedefs import Handler

from connectors.log import Log
from schemas.changes import dump_text, dump_value
from schemas.registry import MAGIC
from streams.security.audit import read_acts, write_act
from streams.web.api.operation import LINES, RawBody
from streams.web.server.call import Call


@dataclass(frozen=True, slots=True)
class Auditor:
    """A node's writer of the audit log. A request is recorded before it is carried out.

    Attributes:
        right_of: Says by what right a request was let in.
    """

    log: Log
    region: str
    node: str
    right_of: Callable[[web.Request], str]

    async def record(self, call: Call, handler: Handler) -> web.StreamResponse:
        """Record a request, let the handler answer it, and record if that fails."""
        request = call.request
        content = _content(call)
        try:
            number = await self._write(request, f"{request.method} {request.path}", content)
        except (ValueError, RecursionError):
            _check_values({"From": request.headers.get("From"), "path": request.path})
            _check_values(content)
            raise
        try:
            response = await handler(request)
        except Exception as error:
            text = str(error).encode(errors="backslashreplace").decode()
            await self._write(request, "failed", {"number": number, "error": text})
            raise
        if response.status >= HTTPStatus.BAD_REQUEST:
            await self._write(request, "failed", {"number": number, "error": response.status})
        return response

    async def show(self, _: Call) -> web.Response:
        """Answer with all acts, the oldest first."""
        lines = "".join(f"{dump_text(act)}\n" for act in await read_acts(self.log))
        return web.Response(text=lines, content_type=LINES)

    async def _write(self, request: web.Request, act: str, content: Any) -> int:
        """Append an act; `From` is what the client says of itself."""
        fields = {
            "node": self.node,
            "who": request.headers.get("From", ""),
            "right": self.right_of(request),
            "address": request.remote,
            "act": act,
        }
        return await write_act(self.log, self.region, time.time(), fields, content)


def _content(call: Call) -> Any:
    """Return what the audit log keeps of a request's body."""
    if isinstance(call.operation.body, RawBody) and call.raw_body.startswith(MAGIC):
        return f"an Avro event of {len(call.raw_body):,} bytes"
    return call.json() if call.raw_body else None


def _check_values(content: Any) -> None:
    """Raise InvalidChangeError for what Python reads but JSON cannot hold, such as NaN."""
    if isinstance(content, dict):
        for name, value in content.items():
            dump_value(name, value)
    dump_value("body", content)
