"""Reads and checks the body of a request for a drill or a cutover."""

from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from aiohttp import web
from pydantic import BaseModel, ValidationError

from schemas.errors import InvalidChangeError
from streams.links.io.queries import Json
from streams.mirror.cutover.journal import AbortedError
from streams.mirror.mirror import Mirror
from streams.mirror.rights.policy import Hints
from streams.web.server.body import read_fields

PRINCIPALS_MAX: Final = 200
PRINCIPAL_CHARACTERS_MAX: Final = 1_000
_KINDS: Final = {str: "text", bool: "true or false", int: "a number", list: "a list of texts"}

_Model = TypeVar("_Model", bound=BaseModel)


async def read_options(request: web.Request, mirror: Mirror, defaults: Json) -> Json:
    """Return these fields, each of the type of its default, and those of `Hints`.

    Raises:
        InvalidChangeError: A field is unknown or wrong.
    """
    region = mirror.clusters.region
    defaults = {name: [] for name in Hints._fields} | defaults
    fields = defaults | await read_fields(request, region)
    for name, value in fields.items():
        if name not in defaults:
            raise InvalidChangeError(name, value, f"known are {', '.join(defaults)}")
        kind: type = type(defaults[name])
        if type(value) is not kind or (isinstance(value, list) and {*map(type, value)} - {str}):
            raise InvalidChangeError(name, value, f"give {_KINDS[kind]}")
    if fields.get("from", None) not in (None, *(sources := sorted(mirror.regions - {region}))):
        remedy = f"name a region that is mirrored to here: {', '.join(sources) or 'there is none'}"
        raise InvalidChangeError("from", fields["from"], remedy)
    for name, other in (("open", "closed"), ("closed", "open")):
        for value in fields[name]:
            if value not in mirror.regions or value in fields[other]:
                remedy = f"name one of {', '.join(sorted(mirror.regions))}, as open or as closed"
                raise InvalidChangeError(name, value, remedy)
    _check_principals("ignore", [name for name in fields["ignore"] if name != "*"])
    _check_principals("producers", fields.get("producers", []))
    return fields


def parsed(model: type[_Model], fields: Json) -> _Model:
    """Return a body as a model; raises InvalidChangeError."""
    try:
        return model.model_validate(fields)
    except ValidationError as error:
        first = error.errors()[0]
        name = ".".join(map(str, first["loc"]))
        raise InvalidChangeError(name, first["input"], first["msg"]) from None


async def confirm_cutover(
    request: web.Request, mirror: Mirror, undo: Callable[[], Awaitable[object]] | None = None
) -> None:
    """Raise AbortedError, after `undo`, if `?cutover=FROM/TO/TOPIC` names an aborted one.

    Call it before a change, and with `undo` after it: an abort may have overtaken the request.
    """
    if name := request.query.get("cutover"):
        source, _, rest = name.partition("/")
        target, _, topic = rest.partition("/")
        try:
            await mirror.journal.confirm(source, target, topic)
        except AbortedError:
            if undo is not None:
                await undo()
            raise


def _check_principals(field: str, principals: list[str]) -> None:
    if len(principals) > PRINCIPALS_MAX:
        raise InvalidChangeError(field, len(principals), f"name at most {PRINCIPALS_MAX}")
    for principal in principals:
        if not all(principal.partition(":")) or len(principal) > PRINCIPAL_CHARACTERS_MAX:
            raise InvalidChangeError(field, principal, "write it as ACLs do, such as User:billing")
