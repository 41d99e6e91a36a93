"""The HTTP status of each error."""

from http import HTTPStatus

from schemas.errors import ConflictError, DwcpError, InvalidChangeError, LogError


def status_of(error: DwcpError) -> int:
    """Return the status code that answers an error."""
    if isinstance(error, InvalidChangeError):
        return HTTPStatus.BAD_REQUEST
    if isinstance(error, ConflictError):
        return HTTPStatus.CONFLICT
    if error.is_retryable:
        return HTTPStatus.SERVICE_UNAVAILABLE
    if isinstance(error, LogError):
        return HTTPStatus.REQUEST_ENTITY_TOO_LARGE
    return HTTPStatus.INTERNAL_SERVER_ERROR
