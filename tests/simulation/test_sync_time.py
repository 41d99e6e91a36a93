"""A sync costs a round trip, and ends when its time is up."""

import asyncio
import time

import pytest
from dwcp_client import DwcpError

from tests.harness.simulated.nodes.world import LEAN, Timers, World


async def seconds_of(call):
    began_s = time.monotonic()
    await call
    return time.monotonic() - began_s


async def test_a_sync_waits_for_no_heartbeat_and_no_other_region():
    async with World(["east", "west", "north"], settings=LEAN, rare=Timers.BESIDE_STATE) as world:
        await world.start()
        east = await world.enter_async_context(world["east"].client())
        await east.put("vm", {})
        await east.sync("vm")
        world.cut("east", "north")

        for number in range(8):
            await east.put(f"vm-{number}", {})
            assert await seconds_of(east.sync(f"vm-{number}", ["west"])) < 0.25

        began_s = time.monotonic()
        with pytest.raises(DwcpError, match=r"after 0\.5 s: north") as failure:
            await east.sync("vm-0", wait_s=0.5)
        assert time.monotonic() - began_s < 0.7
        assert "west" not in str(failure.value)

        syncing = asyncio.ensure_future(east.sync("vm-0", wait_s=40))
        await asyncio.sleep(4)
        world.heal()
        assert await syncing == ["north", "west"]
