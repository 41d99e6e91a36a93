"""Asks the background process of `dwcp up` to kill regions and to restart them.

`found` is what `dwcp.local.find_local` returns.
"""

import asyncio
from collections.abc import Sequence
from typing import Any, Final

from dwcp.client.http import get_json, post_json
from dwcp.demo.switch import RegionState
from dwcp.local import POLL_S
from schemas.errors import ConfigError, NodeError

_PATH: Final = "/regions"


async def kill_regions(found: dict[str, Any] | None, names: Sequence[str]) -> None:
    """Kill regions, and wait until their processes are gone.

    Raises:
        ConfigError: `dwcp up` runs no such region; none is killed then.
        NodeError: Its process cannot be asked.
    """
    if found is None:
        raise ConfigError("--kill", names[0], "no regions run on this machine: `dwcp up` first")
    known = [one["region"] for one in found["regions"]]
    for name in names:
        if name not in known:
            raise ConfigError("--kill", name, f"regions of `dwcp up`: {', '.join(known)}")
    for name in names:
        await post_json(found["control"], _PATH, {"region": name, "is_killed": True})


async def killed_regions(found: dict[str, Any]) -> list[str]:
    """Return the regions that are down, or still restarting."""
    rows = (await get_json(found["control"], _PATH))["regions"]
    return [row["region"] for row in rows if row["state"] != RegionState.RUNNING]


async def restart_regions(found: dict[str, Any], names: Sequence[str]) -> None:
    """Restart regions, and wait until they are ready. Each step of a start has its time limit.

    Raises:
        NodeError: One did not start.
    """
    for name in names:
        await post_json(found["control"], _PATH, {"region": name, "is_killed": False})
    while True:
        answer = await get_json(found["control"], _PATH)
        rows = [row for row in answer["regions"] if row["region"] in names]
        if all(row["state"] != RegionState.STARTING for row in rows):
            break
        await asyncio.sleep(POLL_S)
    for row in rows:
        if row["state"] == RegionState.DOWN:
            cause = row["failure"] or "it was killed again"
            raise NodeError(f"{row['region']} did not restart: {cause}")
