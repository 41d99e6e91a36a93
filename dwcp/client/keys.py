"""The client's requests about keys and locks, with the errors that commands report."""

import contextlib
from collections.abc import AsyncIterator
from http import HTTPStatus

from dwcp.client.http import REDIRECTS_AS_GET, NodeAccess, NodeClient
from dwcp.client.shared import ANSWER_S, ClientError, KeyCommands
from schemas.consensus_errors import AnswerLostError, UnavailableError
from schemas.errors import DwcpError, NodeError


class ConflictError(DwcpError):
    """The key has another version than expected, or the lock has another holder."""


@contextlib.asynccontextmanager
async def key_commands(
    url: str, access: NodeAccess, *, retry_s: float = 30.0
) -> AsyncIterator[KeyCommands]:
    """Connect to a node, or to several with commas between them.

    Raises:
        ConflictError: A condition does not hold.
        UnavailableError: Nothing was written.
        AnswerLostError: Nobody answered within `retry_s`; a write may have been applied.
        NodeError: The request was refused.
    """
    urls = [one.strip().rstrip("/") for one in url.split(",")]
    nodes = NodeClient(urls, access, timeout_s=ANSWER_S, retry_s=retry_s)
    nodes.open(connections_max=0)
    try:
        yield KeyCommands(nodes)
    except ClientError as error:
        raise _reported(error) from error
    finally:
        await nodes.close()


def _reported(error: ClientError) -> DwcpError:
    if error.reason == "Conflict":
        return ConflictError(str(error))
    is_unanswered = error.reason == "Unreachable" and error.status not in REDIRECTS_AS_GET
    is_busy = error.status in (HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.TOO_MANY_REQUESTS)
    text = str(error) if error.status else f"{error}: is the node running?"
    if is_unanswered or is_busy or error.reason == "SessionExpired":
        return AnswerLostError(text) if error.is_outcome_unknown else UnavailableError(text)
    return NodeError(text)
