"""The client: its settings, safe retries of writes, and the calls about the federation."""

import asyncio
import base64
import math
import secrets
import ssl
from collections.abc import Mapping, Sequence
from dataclasses import replace
from types import TracebackType
from typing import Any, Self

from dwcp_client._answers import LINE_BYTES_MAX
from dwcp_client._guarded import post_guarded
from dwcp_client._logs import Logs
from dwcp_client._nodes import RETRY_S_MAX, Nodes, Request, segment
from dwcp_client._reads import Reads
from dwcp_client._values import (
    Document,
    DwcpError,
    Entity,
    Health,
    LogEntry,
    OnStale,
    Progress,
    Wait,
)
from dwcp_client._writes import Writes, member_lists, token_of
from dwcp_client.keys import Keys

__all__ = [
    "LINE_BYTES_MAX",
    "Client",
    "Document",
    "DwcpError",
    "Entity",
    "LogEntry",
    "OnStale",
    "Progress",
    "Wait",
    "member_lists",
]


class Client(Reads, Writes, Logs):
    """Calls the nodes of one region. Any of them answers for the whole region.

    Use it in `async with`, or its calls raise `RuntimeError`. One client serves all tasks of a
    program. It leaves a node that falls silent, and retries a write under an idempotency key, so
    that an `add` counts once. Every call can raise `DwcpError`, with the reason `Unreachable` if no
    node answers.

    Args:
        url: A node's web address, or several, as a list or with commas between them. All must be
            of one region: another region has other locks, and would apply a retry again.
        token: Bearer token for reads and writes, if the node wants one. The `token` of a read or
            write is something else, a consistency token.
        read_token: Instead of `token` for reads.
        write_token: Instead of `token` for writes.
        context: How to check the node's certificate, such as
            `ssl.create_default_context(cafile="certs/ca.pem")`; None: the system's authorities.
        timeout_s: How long a request may take, including its repeat on a new connection.
        retry_s: How long a call is retried where that is safe: twice `timeout_s` by default, and
            at most 300. With 0 nothing is retried, and writes get no automatic idempotency key.

    Attributes:
        keys: The region's linearizable keys, locks and leaders: see `Keys`.

    Example:
        async with Client("http://127.0.0.1:6066") as dwcp:
            written = await dwcp.put("vm-17", {"power": "on"}, type="vm")
            vm = await dwcp.get("vm-17", token=written)
    """

    def __init__(  # noqa: PLR0913 - independent settings
        self,
        url: str | Sequence[str] = "http://127.0.0.1:6066",
        *,
        token: str | None = None,
        read_token: str | None = None,
        write_token: str | None = None,
        context: ssl.SSLContext | None = None,
        timeout_s: float = 30.0,
        retry_s: float | None = None,
    ) -> None:
        urls = [each.strip() for each in (url.split(",") if isinstance(url, str) else url)]
        if not urls:
            raise ValueError(f"url = {url!r}: give addresses such as http://127.0.0.1:6066")
        timeout_s = timeout_s or math.inf
        self._nodes = Nodes(
            urls,
            # A lone token is tried for both: the node may let it do both, or says what it lacks.
            read_token or token or write_token,
            write_token or token or read_token,
            context,
            timeout_s,
            min(2 * timeout_s if retry_s is None else retry_s, RETRY_S_MAX),
        )
        # With their own connections, so that other calls cannot delay the renewal of a lock.
        self._key_nodes = replace(self._nodes)
        self.keys = Keys(self._key_nodes)
        self._follower_nodes = replace(self._nodes)  # nor watches and followers a write

    async def __aenter__(self) -> Self:
        """Open the client; connections are made when they are needed."""
        self._nodes.open()
        self._key_nodes.open(connections_max=0)
        self._follower_nodes.open(connections_max=0)
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Close all connections."""
        try:
            await self.keys._close()  # noqa: SLF001 - not for users
        finally:
            await self._nodes.close()
            await self._key_nodes.close()
            await self._follower_nodes.close()

    async def health(self) -> Health:
        """Return the health of the node that answers. To check each node, give each a client."""
        status = await self._ask("/status")
        health = Health(status["region"], status["node"], status["is_ready"], status["modules"])
        health.problems = status["problems"]
        return health

    async def link_shapes(self) -> dict[str, dict[str, Any]]:
        """Return `pacing_mbit_s` and `shares` of the node that answers, by peer."""
        return {shape["peer"]: shape for shape in (await self._ask("/links/shape"))["shapes"]}

    async def shape_link(
        self,
        peer: str | None = None,
        *,
        pacing_mbit_s: float | None = None,
        shares: Mapping[str, int] | None = None,
    ) -> None:
        """Change how much every node in `url` may send, until that node restarts.

        Args:
            peer: To which region; None: to each.
            pacing_mbit_s: For each node; 0: no limit; None: as it is.
            shares: New weights of some traffic classes.

        Raises:
            DwcpError: Of the first node that failed; the others are changed nevertheless.
        """
        body: dict[str, Any] = {"peer": peer, "shares": dict(shares or {})}
        if pacing_mbit_s is not None:
            body["pacing_mbit_s"] = pacing_mbit_s
        nodes = (replace(self._nodes, urls=[url]) for url in self._nodes.urls)
        calls = (node.ask(Request("/links/shape", body)) for node in nodes)
        for outcome in await asyncio.gather(*calls, return_exceptions=True):
            if isinstance(outcome, BaseException):
                raise outcome

    async def peers(self) -> dict[str, dict[str, Any]]:
        """Return each other region by name, with its `links`, as `GET /federation` lists it."""
        return {one["region"]: one for one in (await self._ask("/federation"))["peers"]}

    async def join(
        self, region: str, addresses: Sequence[str], *, is_tentative: bool = False
    ) -> None:
        """Link the node's region with another one.

        Args:
            region: The other's name.
            addresses: Where its nodes take links, each as `host:port`.
            is_tentative: A new region counts for no read or log until it first answers.
        """
        body = {"region": region, "addresses": list(addresses), "is_tentative": is_tentative}
        await self._ask("/federation/join", body)

    async def leave(self, region: str) -> None:
        """End the links with `region`. It may join again."""
        await self._ask("/federation/leave", {"region": region})

    async def evict(self, region: str) -> None:
        """End the links with a `region` that is gone for good. It can never join again."""
        await self._ask("/federation/evict", {"region": region})

    async def sync(
        self, entity: str, regions: Sequence[str] = (), *, wait_s: float = 10.0
    ) -> list[str]:
        """Wait until other regions have this region's newest write of an entity.

        Args:
            entity: Its id.
            regions: Which to wait for; by default all.
            wait_s: For how long at most.

        Returns:
            The names of those regions.

        Raises:
            DwcpError: `NotYet` names those that lack it after `wait_s`.
        """
        params = {"regions": ",".join(regions), "wait_s": str(wait_s)}
        path = f"/federation/sync/{segment(entity)}"
        found = await self._ask(path, params=params, wait_s=wait_s)
        synced: list[str] = found["regions"]
        return synced

    async def refresh_baseline(self) -> str | None:
        """Let the node make a baseline now, and ship it to its peers; return its name."""
        name: str | None = (await self._ask("/baselines", {}))["baseline"]
        return name

    async def propagate_baseline(self, baseline_id: str, data: bytes) -> str:
        """Ship typical bytes that new link sessions compress against.

        Args:
            baseline_id: Your name for them.
            data: The bytes.

        Returns:
            The name under which the nodes keep the baseline.
        """
        body = {"id": baseline_id, "data_base64": base64.b64encode(data).decode()}
        name: str = (await self._ask("/baselines", body))["baseline"]
        return name

    async def metrics(self) -> dict[str, Any]:
        """Return the node's `counters`, and five figures of each of the `clusters`."""
        return await self._ask("/federation/metrics")

    async def offer(self, kind: str, amount: int) -> None:
        """Offer other regions an `amount` of a `kind` of resource; 0 takes the offer back."""
        region = await self._region()
        document = {"region": region, "kind": kind, "amount": amount} if amount else None
        entity = f"offers/{region}/{kind}"
        change = {"entity": entity, "type": "offer", "document": document}
        token = await self._post(change, {})
        await self.get(entity, token=token)  # so that the next grant sees it

    async def request(self, kind: str, amount: int) -> str:
        """Ask all regions for an `amount` of a `kind` of resource; return the request's id."""
        name = secrets.token_hex(4)
        document = {"region": await self._region(), "kind": kind, "amount": amount}
        token = await self.put(f"requests/{name}", document, type="request")
        await self.get(f"requests/{name}", token=token)  # now it can be granted
        return name

    async def grant(self, request: str, region: str, *, ttl_s: float = 3_600) -> str:
        """Grant a request from a region's offer, or renew that grant.

        Args:
            request: Its id.
            region: Whose offer to take.
            ttl_s: After how long the grant ends by itself.

        Returns:
            The region that has granted it.

        Raises:
            DwcpError: `NoOffer`, `NotEnoughFree`, `GrantEnded`; `NotFound`: no such request;
                `WrongRegion`: the node's region neither asked nor grants.
        """
        body = {"id": request, "region": region, "ttl_s": ttl_s}
        lender: str = (await self._ask("/federation/grant", body))["granted_by"]
        return lender

    async def release(self, request: str) -> bool:
        """End the grant of a `request`; return whether it still held."""
        answer = await self._ask("/federation/release", {"id": request})
        return bool(answer["released"])

    async def account(self, region: str, kind: str) -> dict[str, Any]:
        """Return what `region` has `offered`, `granted` and `free` of a `kind`, with `grants`."""
        return await self._ask(f"/federation/accounts/{segment(region)}/{segment(kind)}")

    async def copy(self, topic: str, source: str, *, priority: str = "bulk") -> str:
        """Mirror a topic of another region to the node's region, as `dwcp mirror add` does.

        Args:
            topic: Its name. With `dwcp.log` and the priority `control`, keys and locks are copied.
            source: The region that has it.
            priority: Its place on a full link: `control`, `state`, `catch-up` or `bulk`.

        Returns:
            The name of the mirror topic.
        """
        rule = {"from": source, "topic": topic, "priority": priority}
        name: str = (await self._ask("/mirror", rule))["target"]
        return name

    async def _region(self) -> str:
        region: str = (await self._ask("/federation"))["region"]
        return region

    async def _post(self, body: dict[str, Any], headers: dict[str, str]) -> str:
        key = secrets.token_hex(16) if self._nodes.retry_s > 0 else None
        write = Request("/state", body, headers=headers)
        return token_of(await post_guarded(self._nodes, write, key))

    async def _ask(self, path: str, body: Document | None = None, **options: Any) -> dict[str, Any]:
        return await self._nodes.ask(Request(path, body, **options))
