"""Resources that regions lend each other; see docs/services/placement.md."""

import secrets
from typing import Any

from connectors.urls import named_path
from dwcp.client.http import NodeAccess, get_json, get_lines, post_json


async def offer(url: str, access: NodeAccess, kind: str, amount: int) -> dict[str, Any]:
    """Say how much of a kind the node's region lends; 0: nothing any more."""
    region = await _region(url, access)
    found = {"region": region, "kind": kind, "amount": amount}
    document = found if amount else None
    change = {"entity": f"offers/{region}/{kind}", "type": "offer", "document": document}
    token = (await post_json(url, "/state", change, access))["token"]
    if amount:  # so that the next grant sees it
        path = named_path("/state", f"offers/{region}/{kind}")
        await get_json(url, f"{path}?token={token}", access)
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
    pairs = (name.split("/", 1) for name in sorted(names) if "/" in name)
    paths = (
        named_path(named_path("/federation/accounts", region), kind)
        for region, kind in pairs
        if region and kind
    )
    rows = [await get_json(url, path, access) for path in paths]
    return [row for row in rows if row["offered"] or row["granted"]]


async def _region(url: str, access: NodeAccess) -> str:
    region: str = (await get_json(url, "/federation", access))["region"]
    return region
