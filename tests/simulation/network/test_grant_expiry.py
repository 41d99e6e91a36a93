"""A grant lasts as long as it was asked for."""

from tests.harness.service_federation import world
from tests.harness.waiting import pause_s, until

__all__ = ["world"]  # the fixture


async def test_a_grant_expires(world):
    async def free():
        return (await world.west.client.account("west", "ram"))["free"]

    await world.west.client.offer("ram", 4)
    request = await world.east.client.request("ram", 4)
    assert await world.east.client.grant(request, "west", ttl_s=1) == "west"
    await pause_s(0.8)
    assert await free() == 0

    await until(free, 5, "the expiry")
