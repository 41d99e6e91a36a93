"""Resources that regions lend each other; see docs/state/resources.md."""

import secrets
from typing import Any
from urllib.parse import quote

from dwcp.client.http import NodeAccess, get_json, get_lines, post_json


async def offer(url: str, access: NodeAccess, kind: str, amount: int) -> dict[str, Any]:
    """Say how much of a kind the node's region lends; 0: nothing any more."""
    region = await _region(url, access)
    found = {"region": region, "kind": kind, "amount": amount}
    document = found if amount else None
    change = {"entity": f"offers/{region}/{kind}", "type": "offer", "document": document}
    token = (await post_json(url, "/state", change, access))["token"]
    if amount:  # so that the next grant sees it
        await get_json(url, f"/state/offers/{region}/{quote(kind, safe='')}?token={token}", access)
    return found


async def request(url: str, access: NodeAccess, kind: str, amount: int) -> dict[str, Any]:
    """Ask all regions for something; returns the request with its `id`."""
    found = {"region": await _region(url, access), "kind": kind, "amount": amount}
    name = secrets.token_hex(4)
    change = {"entity": f"requests/{name}", "type": "request", "document": found}
    token = (await post_json(url, "/state", change, access))["token"]
    await get_json(url, f"/state/requests/{name}?token={token}", access)  # now it can be granted
    return {"id": name, **found}


async def grant(
    url: str, access: NodeAccess, name: str, region: str, ttl_s: float | None = None
) -> dict[str, Any]:
    """Grant a request from the offer of `region`, or renew that grant.

    Returns:
        The request, with who has granted it: only the first region does.

    Raises:
        NodeError: There is no such request, or the offer does not cover it.
    """
    body: dict[str, Any] = {"id": name, "region": region}
    if ttl_s is not None:
        body["ttl_s"] = ttl_s
    return await post_json(url, "/federation/grant", body, access)


async def accounts(url: str, access: NodeAccess) -> list[dict[str, Any]]:
    """Return the account of everything that is offered or still granted."""
    names = {
        line["entity"].removeprefix(prefix)
        for prefix in ("offers/", "grants/")
        async for line in get_lines(url, "/state", {"prefix": prefix}, access)
    }
    paths = (f"/federation/accounts/{quote(name)}" for name in sorted(names) if "/" in name)
    rows = [await get_json(url, path, access) for path in paths]
    return [row for row in rows if row["offered"] or row["granted"]]


async def _region(url: str, access: NodeAccess) -> str:
    region: str = (await get_json(url, "/federation", access))["region"]
    return region
