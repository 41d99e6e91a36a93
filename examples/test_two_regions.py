"""A test as a service's own repository would have it: `pytest test_two_regions.py`."""

import asyncio

import aiohttp

from dwcp.testing import Regions


def test_a_write_arrives_after_a_cut(dwcp_regions: Regions) -> None:
    """A region takes writes while it is cut off, and delivers them afterwards."""

    async def scenario() -> None:
        async with aiohttp.ClientSession(dwcp_regions["east"].url) as east:
            dwcp_regions.cut()
            change = {"entity": "vm-17", "document": {"power": "on"}}
            async with east.post("/state", json=change) as written:
                assert written.ok
            async with east.get("/federation/sync/vm-17?wait_s=3") as synced:
                assert "west" in (await synced.json())["error"]["message"]

            dwcp_regions.heal()
            async with east.get("/federation/sync/vm-17?wait_s=50") as synced:
                assert (await synced.json())["regions"] == ["west"]

    asyncio.run(scenario())
