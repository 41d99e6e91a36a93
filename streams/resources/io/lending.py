"""Grants and releases resources between two regions.

Two linearizable keys decide. The lender's account keeps its offer from being overdrawn; the
borrower's `grants/ID` picks one lender. The amount is reserved first, so a failure in between
leaves at worst a reservation that expires.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, Final, NamedTuple, Protocol

from connectors.producer import StateProducer
from connectors.retries import Retries
from schemas.consensus_errors import UnavailableError
from schemas.errors import WriterFencedError
from streams.links.io.queries import Json, Queries
from streams.resources import account
from streams.resources.account import Grant, GrantRefusedError, Grants

ACCOUNTS: Final = "dwcp-accounts/"
PUBLISH_S: Final = 1.0
ATTEMPTS: Final = 50
UNKNOWN_KIND: Final = "?"  # any kind will do for a release; nodes up to 0.4.0 refuse an empty one


class Keys(Protocol):
    """The region's linearizable keys."""

    async def get(self, key: str) -> tuple[Any, int]:
        """Return value and version."""

    async def swap(self, key: str, value: Any, version: int) -> bool:
        """Write a value if the key still has this version."""

    def last_read(self, prefix: str) -> dict[str, Any]:
        """Return the values below a key-space's prefix, as this node last read them."""

    def led(self, prefix: str) -> dict[str, Any]:
        """Return the values below a key-space's prefix; none unless this node leads its group."""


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
        keys: Keys,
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
            "resource-reserve": self._on_reserve,
            "resource-release": self._on_release,
            "resource-lender": self._on_lender,
        }

    async def grant(self, request: Request, lender: str, ttl_s: float) -> Json:
        """Return `granted_by` and, if that is `lender`, `expires_ms`; raises GrantRefusedError."""
        chosen = await self.lender_of(request)
        if chosen not in (None, lender):
            return {"granted_by": chosen}
        reply = await self._ask(lender, "reserve", request, ttl_s=ttl_s, is_new=chosen is None)
        if "refusal" in reply:
            text = f"{lender} does not grant {request.amount} {request.kind}: {reply['message']}"
            raise GrantRefusedError(reply["refusal"], text)
        chosen = (await self._ask(request.borrower, "lender", request, propose=lender))["lender"]
        if chosen != lender:
            await self.release(request, lender)
            return {"granted_by": chosen}
        return {"granted_by": lender, "expires_ms": reply["expires_ms"]}

    async def release(self, request: Request, lender: str) -> bool:
        """End a grant; returns whether it still held."""
        return bool((await self._ask(lender, "release", request))["released"])

    async def lender_of(self, request: Request) -> str | None:
        """Return the region that has granted a request, if any."""
        reply = await self._ask(request.borrower, "lender", request, propose=None)
        lender: str | None = reply["lender"]
        return lender

    async def balance(self, lender: str, kind: str) -> Json:
        """Return an account: exactly in the lender's region, elsewhere as last replicated."""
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
        grants = account.unexpired(stored, _now_ms())
        amounts = account.balance(grants, await self._offered(lender, kind))
        return {"region": lender, "kind": kind, **amounts, "grants": grants}

    async def _offered(self, lender: str, kind: str) -> int:
        return account.offered_amount(await self.document(f"offers/{lender}/{kind}"))

    async def _ask(self, region: str, step: str, request: Request, **arguments: Any) -> Json:
        kind, query = f"resource-{step}", {"request": request._asdict(), **arguments}
        if region == self.region:
            return await self._queries.handlers[kind](region, query)
        return await self._queries.ask(region, kind, query)

    async def _on_reserve(self, peer: str, query: Json) -> Json:
        request = Request(**query["request"])
        self._check_party(peer, request.borrower)
        offered = await self._offered(self.region, request.kind)

        def reserve(grants: Grants) -> Grants:
            expires_ms = _now_ms() + round(query["ttl_s"] * 1_000)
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
            raise GrantRefusedError("WrongRegion", f"{peer} cannot act for {party}")

    async def _update(self, kind: str, change: Callable[[Grants], Grants]) -> tuple[Grants, Grants]:
        """Change an account atomically; returns its grants before and after."""
        async with self._updating:
            for _ in range(ATTEMPTS):
                stored, version = await self._keys.get(ACCOUNTS + kind)
                before = account.unexpired(stored or {}, _now_ms())
                after = change(before)
                if after == before or await self._keys.swap(ACCOUNTS + kind, after, version):
                    return before, after
        raise UnavailableError(f"other nodes keep changing the account of {kind}: try again")


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
