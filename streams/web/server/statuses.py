"""The HTTP status of each error."""

from http import HTTPStatus
from typing import Final

from schemas.errors import (
    ConflictError,
    DwcpError,
    IdempotencyKeyReusedError,
    InvalidChangeError,
    LogError,
    PreconditionFailedError,
)

CLIENT_CLOSED: Final = 499  # as nginx logs it; nobody receives it
_CLIENT_ERRORS: Final = {
    InvalidChangeError: HTTPStatus.BAD_REQUEST,
    ConflictError: HTTPStatus.CONFLICT,
    PreconditionFailedError: HTTPStatus.PRECONDITION_FAILED,
    IdempotencyKeyReusedError: HTTPStatus.UNPROCESSABLE_ENTITY,
}


def status_of(error: DwcpError) -> int:
    """Return the status code that answers an error."""
    for kind, status in _CLIENT_ERRORS.items():
        if isinstance(error, kind):
            return status
    if error.is_retryable:
        return HTTPStatus.SERVICE_UNAVAILABLE
    if isinstance(error, LogError):
        return HTTPStatus.REQUEST_ENTITY_TOO_LARGE
    return HTTPStatus.INTERNAL_SERVER_ERROR
