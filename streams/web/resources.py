"""HTTP routes of resource sharing; see docs/state/resources.md."""

import json
from collections.abc import Callable, Collection
from typing import Any, Final

from aiohttp import web

from schemas.changes import check_text
from schemas.errors import InvalidChangeError
from streams.resources.account import GrantRefusedError
from streams.resources.io.lending import UNKNOWN_KIND, Lending, Request
from streams.web.answers.federation import Released
from streams.web.server.access import Handler, json_error
from streams.web.server.body import read_fields
from streams.web.server.fields import integer, seconds

TTL_S: Final = 3_600
TTL_S_MAX: Final = 366 * 86_400
NAME_CHARS_MAX: Final = 256  # as JSON, so that a full account fits one consensus value
_STATUS: Final = {"NotFound": 404, "WrongRegion": 400}


def add_routes(
    app: web.Application, lending: Lending, regions: Callable[[], Collection[str]]
) -> None:
    """Add the routes; `regions` returns all that are known, ours too."""

    def known(region: Any) -> str:
        if not isinstance(region, str) or region not in regions():
            raise InvalidChangeError("region", region, f"known are {', '.join(sorted(regions()))}")
        return region

    async def grant(http: web.Request) -> web.Response:
        body = await read_fields(http)
        request, document = await _request(lending, body)
        lender = known(body.get("region"))
        _check_place(lending, request, lender)
        ttl_s = seconds("ttl_s", body.get("ttl_s", TTL_S), TTL_S_MAX)
        outcome = await lending.grant(request, lender, ttl_s)
        return web.json_response({**document, "id": request.name, **outcome})

    async def release(http: web.Request) -> web.Response:
        body = await read_fields(http)
        name = _name("id", body.get("id"))
        try:
            request, _ = await _request(lending, body)
        except (GrantRefusedError, InvalidChangeError):  # a grant outlives its request
            if not await _release(lending, Request(name, lending.region, UNKNOWN_KIND, 0)):
                raise
            return web.json_response(Released(id=name, released=True))
        return web.json_response(Released(id=name, released=await _release(lending, request)))

    async def balance(http: web.Request) -> web.Response:
        lender, kind = http.match_info["region"], _name("kind", http.match_info["kind"])
        return web.json_response(await lending.balance(lender, kind))

    app.router.add_post("/federation/grant", _with_refusals(grant))
    app.router.add_post("/federation/release", _with_refusals(release))
    app.router.add_get(r"/federation/accounts/{region}/{kind:[\s\S]+}", balance)


def _with_refusals(handler: Handler) -> Handler:
    async def answer(http: web.Request) -> web.StreamResponse:
        try:
            return await handler(http)
        except GrantRefusedError as error:
            return json_error(_STATUS.get(error.reason, 409), error.reason, str(error))

    return answer


async def _request(lending: Lending, body: dict[str, Any]) -> tuple[Request, dict[str, Any]]:
    name = _name("id", body.get("id"))
    entity = f"requests/{name}"
    document = await lending.document(entity)
    if document is None:
        raise GrantRefusedError("NotFound", f"there is no entity {entity!r} in this region")
    borrower, kind = (_name(f"{entity}: {key}", document.get(key)) for key in ("region", "kind"))
    amount = integer(f"{entity}: amount", document.get("amount"), least=1)
    return Request(name, borrower, kind, amount), document


async def _release(lending: Lending, request: Request) -> bool:
    # Our own account first: a lender can take a grant back while the borrower is cut off.
    if await lending.release(request, lending.region):
        return True
    if not (lender := await lending.lender_of(request)):
        return False
    _check_place(lending, request, lender)
    return await lending.release(request, lender)


def _name(field: str, value: Any) -> str:
    if not check_text(field, value) or len(json.dumps(value, ensure_ascii=False)) > NAME_CHARS_MAX:
        raise InvalidChangeError(field, value, f"give 1 to {NAME_CHARS_MAX - 2} characters")
    return str(value)


def _check_place(lending: Lending, request: Request, lender: str) -> None:
    if lending.region not in (request.borrower, lender):
        raise GrantRefusedError(
            "WrongRegion",
            f"{request.borrower} asked and {lender} grants: ask a node of one of them, "
            f"not of {lending.region}",
        )
