"""Grants and releases resources between two regions.

Two linearizable keys decide. The lender's account keeps its offer from being overdrawn; the
borrower's `grants/ID` picks one lender. The amount is reserved first, so a failure in between
leaves at worst a reservation that expires.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import partial
from typing import Any, Final, NamedTuple

from connectors.producer import StateProducer
from connectors.retries import Retries
from connectors.timing import wall_ms
from schemas.changes import check_text
from schemas.consensus_errors import UnavailableError
from schemas.errors import InvalidChangeError, WriterFencedError
from streams.consensus.commands import NUMBER_MAX
from streams.consensus.io.own_keys import OwnKeys
from streams.links.io.queries import Json, Queries
from streams.links.query_kind import QueryKind, Reveals
from streams.resources import account
from streams.resources.account import (
    ACCOUNTS,
    Grant,
    GrantRefusedError,
    Grants,
    NoSuchRequestError,
    NotAPartyError,
)

PUBLISH_S: Final = 1.0
ATTEMPTS: Final = 50
NAME_CHARS_MAX: Final = 256  # as JSON, so that a full account fits one consensus value
UNKNOWN_KIND: Final = "?"  # any kind will do to end a grant
_RESERVE: Final = QueryKind("resource-reserve", Reveals.NOTHING_RESTRICTED)
_RELEASE: Final = QueryKind("resource-release", Reveals.NOTHING_RESTRICTED)
_LENDER: Final = QueryKind("resource-lender", Reveals.NOTHING_RESTRICTED)


class Request(NamedTuple):
    """What a region asks for."""

    name: str
    borrower: str
    kind: str
    amount: int


class Lending:
    """A node's part as lender and as borrower; `document` reads an entity in this region."""

    def __init__(
        self,
        region: str,
        keys: OwnKeys,
        document: Callable[[str], Awaitable[Json | None]],
        producer: StateProducer,
        queries: Queries,
    ) -> None:
        self.region = region
        self.document = document
        self._keys = keys
        self._producer = producer
        self._queries = queries
        self._updating = asyncio.Lock()  # only saves conflicts; the key's version decides
        queries.handlers |= {
            _RESERVE: self._on_reserve,
            _RELEASE: self._on_release,
            _LENDER: self._on_lender,
        }

    async def grant(self, name: str, lender: str, ttl_s: float, regions: Collection[str]) -> Json:
        """Grant a request from the offer of one of `regions`; return its document and lender."""
        request, document = await self._request(_name("id", name))
        if lender not in regions:
            raise InvalidChangeError("region", lender, f"known are {', '.join(sorted(regions))}")
        self._check_place(request, lender)
        return {**document, "id": name, **await self._grant(request, lender, ttl_s)}

    async def release(self, name: str) -> bool:
        """End a request's grant, whoever has lent it; returns whether it still held."""
        _name("id", name)
        try:
            request, _ = await self._request(name)
        except (NoSuchRequestError, InvalidChangeError):  # a grant outlives its request
            if await self._release_anywhere(Request(name, self.region, UNKNOWN_KIND, 0)):
                return True
            raise
        return await self._release_anywhere(request)

    async def _request(self, name: str) -> tuple[Request, Json]:
        entity = f"requests/{name}"
        if (document := await self.document(entity)) is None:
            raise NoSuchRequestError(f"there is no entity {entity!r} in this region")
        borrower, kind = (
            _name(f"{entity}: {key}", document.get(key)) for key in ("region", "kind")
        )
        amount = document.get("amount")
        if type(amount) is not int or not 1 <= amount <= NUMBER_MAX:
            remedy = f"give a whole number from 1 to {NUMBER_MAX}"
            raise InvalidChangeError(f"{entity}: amount", amount, remedy)
        return Request(name, borrower, kind, amount), document

    async def _release_anywhere(self, request: Request) -> bool:
        # Our own account first: a lender can take a grant back while the borrower is cut off.
        if await self._release(request, self.region):
            return True
        if not (lender := await self._lender_of(request)):
            return False
        self._check_place(request, lender)
        return await self._release(request, lender)

    def _check_place(self, request: Request, lender: str) -> None:
        if self.region not in (request.borrower, lender):
            parties = f"{request.borrower} asked and {lender} grants"
            raise NotAPartyError(f"{parties}: ask a node of one of them, not of {self.region}")

    async def _grant(self, request: Request, lender: str, ttl_s: float) -> Json:
        """Return `granted_by` and, if that is `lender`, `expires_ms`; raises GrantRefusedError."""
        chosen = await self._lender_of(request)
        if chosen not in (None, lender):
            return {"granted_by": chosen}
        reply = await self._ask(lender, _RESERVE, request, ttl_s=ttl_s, is_new=chosen is None)
        if "refusal" in reply:
            text = f"{lender} does not grant {request.amount} {request.kind}: {reply['message']}"
            raise GrantRefusedError(reply["refusal"], text)
        chosen = (await self._ask(request.borrower, _LENDER, request, propose=lender))["lender"]
        if chosen != lender:
            await self._release(request, lender)
            return {"granted_by": chosen}
        return {"granted_by": lender, "expires_ms": reply["expires_ms"]}

    async def _release(self, request: Request, lender: str) -> bool:
        """End a grant; returns whether it still held."""
        return bool((await self._ask(lender, _RELEASE, request))["released"])

    async def _lender_of(self, request: Request) -> str | None:
        """Return the region that has granted a request, if any."""
        reply = await self._ask(request.borrower, _LENDER, request, propose=None)
        lender: str | None = reply["lender"]
        return lender

    async def balance(self, lender: str, kind: str) -> Json:
        """Return an account: exactly in the lender's region, elsewhere as last replicated."""
        _name("kind", kind)
        if lender == self.region:
            grants, _ = await self._keys.get(ACCOUNTS + kind)
        else:
            grants = (await self.document(f"grants/{lender}/{kind}") or {}).get("grants")
        return await self._statement(lender, kind, grants or {})

    async def run(self) -> None:
        """While this node leads, keep the entities `grants/REGION/KIND` equal to the accounts."""
        # An account may be written by hand. A read may meet a fenced partition, which is given up.
        retries = Retries("grants.not_published", on=(Exception, WriterFencedError))
        while True:
            await asyncio.sleep(PUBLISH_S)
            accounts = self._keys.led(ACCOUNTS)
            await retries.attempt_each("kind", accounts, partial(self._publish_grants, accounts))

    async def _publish_grants(self, accounts: Mapping[str, Any], kind: str) -> None:
        entity = f"grants/{self.region}/{kind}"
        statement = await self._statement(self.region, kind, accounts[kind])
        if statement != await self.document(entity):
            await (await self._producer.put(entity, statement, entity_type="grant"))

    async def _statement(self, lender: str, kind: str, stored: Any) -> Json:
        grants = account.unexpired(stored, wall_ms())
        amounts = account.balance(grants, await self._offered(lender, kind))
        return {"region": lender, "kind": kind, **amounts, "grants": grants}

    async def _offered(self, lender: str, kind: str) -> int:
        return account.offered_amount(await self.document(f"offers/{lender}/{kind}"))

    async def _ask(self, region: str, kind: QueryKind, request: Request, **arguments: Any) -> Json:
        query = {"request": request._asdict(), **arguments}
        if region == self.region:
            return await self._queries.answer(region, kind, query)
        return await self._queries.ask(region, kind, query)

    async def _on_reserve(self, peer: str, query: Json) -> Json:
        request = Request(**query["request"])
        self._check_party(peer, request.borrower)
        offered = await self._offered(self.region, request.kind)

        def reserve(grants: Grants) -> Grants:
            expires_ms = wall_ms() + round(query["ttl_s"] * 1_000)
            grant = Grant(to=request.borrower, amount=request.amount, expires_ms=expires_ms)
            return account.with_grant(grants, offered, request.name, grant, is_new=query["is_new"])

        try:
            _, after = await self._update(request.kind, reserve)
        except GrantRefusedError as error:
            return {"refusal": error.reason, "message": str(error)}
        return {"expires_ms": after[request.name]["expires_ms"]}

    async def _on_release(self, peer: str, query: Json) -> Json:
        request = Request(**query["request"])

        def release(grants: Grants) -> Grants:
            if request.name in grants:
                self._check_party(peer, grants[request.name]["to"])
            return {name: grant for name, grant in grants.items() if name != request.name}

        # The request may have been deleted or rewritten since its grant.
        accounts = self._keys.last_read(ACCOUNTS).items()
        kinds = [kind for kind, held in accounts if isinstance(held, dict) and request.name in held]
        for kind in dict.fromkeys([request.kind, *kinds]):
            before, _ = await self._update(kind, release)
            if request.name in before:
                return {"released": True}
        return {"released": False}

    async def _on_lender(self, peer: str, query: Json) -> Json:
        key, proposed = f"grants/{query['request']['name']}", query["propose"]
        if proposed is not None:
            self._check_party(peer, proposed)
            if await self._keys.swap(key, proposed, 0):
                return {"lender": proposed}
        return {"lender": (await self._keys.get(key))[0]}

    def _check_party(self, peer: str, party: str) -> None:
        if peer not in (self.region, party):
            raise NotAPartyError(f"{peer} cannot act for {party}")

    async def _update(self, kind: str, change: Callable[[Grants], Grants]) -> tuple[Grants, Grants]:
        """Change an account atomically; returns its grants before and after."""
        async with self._updating:
            for _ in range(ATTEMPTS):
                stored, version = await self._keys.get(ACCOUNTS + kind)
                before = account.unexpired(stored or {}, wall_ms())
                after = change(before)
                if after == before or await self._keys.swap(ACCOUNTS + kind, after, version):
                    return before, after
        raise UnavailableError(f"other nodes keep changing the account of {kind}: try again")


def _name(field: str, value: Any) -> str:
    if not check_text(field, value) or len(json.dumps(value, ensure_ascii=False)) > NAME_CHARS_MAX:
        raise InvalidChangeError(field, value, f"give 1 to {NAME_CHARS_MAX - 2} characters")
    return str(value)
