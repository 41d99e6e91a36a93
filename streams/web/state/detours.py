"""Carries the question of a `DetourWait` to the region's other nodes."""

import asyncio
import json
from collections import defaultdict
from collections.abc import Collection

from schemas.errors import NodeError
from schemas.levels import DETOUR_WAIT
from streams.web.api.state_regions import SETTLE_DETOURS
from streams.web.server.forwarding import Forwarder


async def ask_owners(forwarder: Forwarder, partitions: Collection[int]) -> list[int]:
    """See `AskOwners`."""
    by_owner: defaultdict[str, list[int]] = defaultdict(list)
    for partition in partitions:
        by_owner[forwarder.owner_of(partition)].append(partition)
    asking = (_ask(forwarder, url, owned) for url, owned in by_owner.items() if url)
    return [partition for settled in await asyncio.gather(*asking) for partition in settled]


async def _ask(forwarder: Forwarder, url: str, owned: list[int]) -> list[int]:
    if forwarder.lacks(url, DETOUR_WAIT):  # it cannot tell, so nobody waits for it
        return owned
    try:
        _, body = await forwarder.ask(url + SETTLE_DETOURS.path)
        return [*map(int, json.loads(body)["settled"])]
    except (NodeError, ValueError, LookupError, TypeError):  # also the body of a refusal
        return []
