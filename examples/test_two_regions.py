"""A test as a service's own repository would have it: `pytest test_two_regions.py`."""

import asyncio

import pytest
from dwcp_client import Client, DwcpError

from dwcp.testing import Regions


def test_a_write_arrives_after_a_cut(dwcp_regions: Regions) -> None:
    """A region takes writes while it is cut off, and delivers them afterwards."""

    async def scenario() -> None:
        async with Client(dwcp_regions["east"].url) as east:
            dwcp_regions.cut()
            await east.put("vm-17", {"power": "on"})
            with pytest.raises(DwcpError, match="west"):
                await east.sync("vm-17", wait_s=3)

            dwcp_regions.heal()
            assert await east.sync("vm-17", wait_s=50) == ["west"]

    asyncio.run(scenario())
