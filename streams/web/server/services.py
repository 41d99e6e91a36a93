"""Keeps a service to data, and to its key-spaces.

The node that a service asks checks the whole request. It forwards with its own token, and only
what has passed. So a service must not pose as a node: other nodes' requests can name more data.
"""

import hashlib
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from schemas.access_errors import ForbiddenError
from schemas.partitioning import key_space_of
from schemas.wording import shown_names
from streams.web.api.operation import Data
from streams.web.server.call import REGION, Call
from streams.web.server.credentials import Service

RESOURCE_KEY_SPACES: Final = ("grants", "offers", "requests")
_NAMES_MAX: Final = 20


class ServiceTokens:
    """Finds the service of a bearer token, without looking at the files of all for each request.

    Args:
        tokens: Each returns a service's current token.
    """

    def __init__(self, tokens: Mapping[Service, Callable[[], str]]) -> None:
        self._tokens = tokens
        self._by_digest: dict[bytes, Service] = {}

    def service_of(self, token: str) -> Service | None:
        """Return whose token it is now. Only digests are compared, so timing tells nothing."""
        digest = _digest(token)
        service = self._by_digest.get(digest)
        if service is None or _digest(self._tokens[service]()) != digest:
            self._by_digest = {_digest(current()): one for one, current in self._tokens.items()}
        return self._by_digest.get(digest)


def require_data(service: Service, call: Call) -> None:
    """Raise `ForbiddenError` unless a request is for data. Its body need not have arrived."""
    if not isinstance(call.operation.permission, Data):
        name = "read" if call.operation.is_read else "write"
        raise ForbiddenError(
            f"{call.operation.name} is administration, and the service {service.name} may only use "
            f"data: send web.{name}_token, or a certificate with the right {name}"
        )
    if call.is_forwarded or REGION in call.request.headers:
        raise ForbiddenError("only nodes forward requests: leave out the header that says so")


def require_key_spaces(service: Service, call: Call) -> None:
    """Raise `ForbiddenError` unless a parsed request keeps to a service's key-spaces.

    A list that would reach beyond them is refused. A filtered one could be taken for the whole.
    """
    if service.key_spaces is None:
        return
    for subject, key_space in _named_data(call):
        if key_space not in service.key_spaces:
            names = shown_names(sorted(service.key_spaces), _NAMES_MAX)
            remedy = _remedy(call, min(service.key_spaces))
            raise ForbiddenError(
                f"{subject} is beyond the key-spaces of the service {service.name} ({names}): "
                f"{remedy}"
            )


def _named_data(call: Call) -> Iterator[tuple[str, str]]:
    """Yield what a request names, as a message shows it, and its key-space."""
    match call.operation.permission:
        case Data.ENTITY:
            yield _by_id("entity", call.path["entity"])
        case Data.KEY:
            yield _by_id("key", call.path["key"])
        case Data.PREFIX:
            yield _by_id("prefix", call.query.model_dump(include={"prefix"})["prefix"])
        case Data.CHANGES:
            body: Any = call.body
            yield from (_by_id("entity", entity_id) for entity_id in _written_ids(body[0]))
        case Data.KEY_SPACE:
            yield f"key-space = {call.path['space']!r:.200}", call.path["space"]
        case Data.LOG:
            yield f"log = {call.path['log']!r:.200}", call.path["log"]
        case Data.RESOURCES:
            yield from ((f"key-space = {space!r}", space) for space in RESOURCE_KEY_SPACES)
        case Data.NONE:
            pass
        case _:
            yield call.operation.name, ""


def _by_id(field: str, text: str) -> tuple[str, str]:
    return f"{field} = {text!r:.200}", key_space_of(text)


def _written_ids(body: object) -> Iterator[str]:
    """Yield the ids of one change or of a batch. The handler refuses a change without an id."""
    batch = body.get("changes") if isinstance(body, dict) else None
    for change in [body, *(batch if isinstance(batch, list) else ())]:
        if isinstance(change, dict) and isinstance(entity_id := change.get("entity"), str):
            yield entity_id


def _remedy(call: Call, key_space: str) -> str:
    match call.operation.permission:
        case Data.PREFIX:
            return f"give a prefix that begins with one of them, such as {key_space + '/'!r}"
        case Data.ALL:
            return "name the data that you want, or use a credential without key-spaces"
        case _:
            return "add it to the service's key_spaces, or to its certificate with --key-space"


def _digest(token: str) -> bytes:
    return hashlib.sha256(token.encode(errors="surrogatepass")).digest()
