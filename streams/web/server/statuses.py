"""The answer to each error: a status, and `{"error": {"reason", "message"}}`."""

from collections.abc import Mapping
from http import HTTPStatus
from typing import Final

from aiohttp import web

from schemas.access_errors import AccessDeniedError, UnauthorizedError
from schemas.consensus_errors import LeaderError
from schemas.errors import (
    ConflictError,
    DwcpError,
    IdempotencyKeyReusedError,
    InvalidChangeError,
    LogError,
    PreconditionFailedError,
    UpgradeAwaitedError,
)
from streams.web.api.operation import (
    AnyOperation,
)
from streams.web.server.reasons import CERTIFICATE_LAPSED

CLIENT_CLOSED: Final = 499  # as nginx logs it; nobody receives it
_CLIENT_ERRORS: Final = {
    InvalidChangeError: HTTPStatus.BAD_REQUEST,
    ConflictError: HTTPStatus.CONFLICT,
    UpgradeAwaitedError: HTTPStatus.CONFLICT,
    PreconditionFailedError: HTTPStatus.PRECONDITION_FAILED,
    IdempotencyKeyReusedError: HTTPStatus.UNPROCESSABLE_ENTITY,
}


class AnsweredError(DwcpError):
    """An error that names its own status and reason. Its `details` stand beside `error`."""

    text_without_values = "the request was refused"

    def __init__(
        self, status: int, reason: str, message: str, details: Mapping[str, object] | None = None
    ) -> None:
        super().__init__(message)
        self.status = status
        self.details = details or {}
        self._reason = reason

    @property
    def reason(self) -> str:
        """See `DwcpError`."""
        return self._reason


class TryLaterError(AnsweredError):
    """The server is too busy for a request, which has had no effect."""


class BodyError(AnsweredError):
    """A body was not read to its end, so its connection can take no further request."""


class CertificateLapsedError(AnsweredError):
    """A connection's certificate has lapsed. A retry may show a newer one, so this is no 401."""

    def __init__(self, cause: str) -> None:
        text = f"the client certificate {cause}: connect again with a valid one"
        super().__init__(*CERTIFICATE_LAPSED, text)


def status_of(error: DwcpError) -> int:
    """Return the status code that answers an error."""
    if isinstance(error, AnsweredError | AccessDeniedError | LeaderError) and error.status:
        return error.status
    for kind, status in _CLIENT_ERRORS.items():
        if isinstance(error, kind):
            return status
    if error.is_retryable:
        return HTTPStatus.SERVICE_UNAVAILABLE
    if isinstance(error, LogError):
        return HTTPStatus.REQUEST_ENTITY_TOO_LARGE
    return HTTPStatus.INTERNAL_SERVER_ERROR


def json_error(status: int, reason: str, message: str, /, **details: object) -> web.Response:
    """Return an error as our JSON."""
    error = {"reason": reason, "message": message}
    return web.json_response({"error": error, **details}, status=status)


def error_response(error: DwcpError, operation: AnyOperation) -> web.Response:
    """Answer an error with the status that an operation declares for it, or else its usual one."""
    answers = operation.answers
    declared = (status for status in answers if isinstance(error, answers[status].raised))
    details = error.details if isinstance(error, AnsweredError) else {}
    response = json_error(next(declared, status_of(error)), error.reason, str(error), **details)
    if isinstance(error, UnauthorizedError):
        response.headers["WWW-Authenticate"] = 'Bearer realm="dwcp"'
    if isinstance(error, TryLaterError):
        response.headers["Retry-After"] = "1"
    if isinstance(error, AccessDeniedError | BodyError | CertificateLapsedError):
        response.force_close()
    return response


def http_error_response(error: web.HTTPClientError, request: web.Request) -> web.Response:
    """Answer one of aiohttp's refusals as our JSON."""
    reason = error.reason.title().replace(" ", "")
    response = json_error(error.status, reason, f"{request.method} {request.path}: {error.reason}")
    if "Allow" in error.headers:
        response.headers["Allow"] = error.headers["Allow"]
    return response
