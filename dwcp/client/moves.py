"""Moves an image between regions, and waits for it."""

import asyncio
import time
from collections.abc import Callable
from typing import Any, Final

from dwcp.client.http import NodeAccess, get_json, post_json
from schemas.errors import MoveError, NodeError
from streams.move.status import DONE, ENDED, MoveOptions, MoveOrder

SILENT_S: Final = 120.0  # for a node that restarts
POLL_S: Final = 0.2


async def move_image(
    url: str,
    order: MoveOrder,
    access: NodeAccess = NodeAccess(),  # noqa: B008 - it cannot change
    on_progress: Callable[[dict[str, Any]], None] = lambda _: None,
    options: MoveOptions = MoveOptions(),  # noqa: B008 - it cannot change
) -> dict[str, Any]:
    """Move an image or a guest, and return its entry of `GET /moves`. A cancel cancels the move.

    If the node restarts meanwhile, it is asked again and goes on with what has arrived.

    Args:
        url: Of the node that has the image.
        order: What goes where.
        access: What gets us into the node.
        on_progress: Told several times a second.
        options: Such as a dry run.

    Raises:
        MoveError: The image cannot be moved.
        NodeError: The node refuses, or is silent for two minutes.
    """
    fields = order._asdict() | options._asdict()
    await get_json(url, "/moves", access)  # begin no move that we may not follow
    move = await post_json(url, "/moves", fields, access)
    heard_s = time.monotonic()
    try:
        while move["state"] not in ENDED:
            on_progress(move)
            await asyncio.sleep(POLL_S)
            try:
                known = (await get_json(url, "/moves", access))["moves"]
                found = [one for one in known if one["id"] == move["id"]]
                move = found[0] if found else await post_json(url, "/moves", fields, access)
                heard_s = time.monotonic()
            except NodeError:
                if time.monotonic() - heard_s > SILENT_S:
                    raise
    except asyncio.CancelledError:
        await post_json(url, "/moves/cancel", {"id": move["id"]}, access)
        raise
    if move["state"] != DONE:
        raise MoveError(move["reason"] or f"the move was {move['state']}")
    return move
