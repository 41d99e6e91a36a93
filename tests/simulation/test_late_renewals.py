"""A renewal that arrives after the deadline that it has set."""

from schemas.state_records import MARK
from tests.harness.stepped_sites import switched_sites, sync


async def pass_time(site, duration_ms):
    site.clock.ahead_ms += duration_ms
    await site.append(MARK)
    await site.settle()
    await site.partition.cleaner.expire()


async def test_listeners_learn_that_an_expired_entity_is_unheard_again():
    async with switched_sites() as sites:
        ams, iad = sites
        await iad.produce({"document": {"rack": 1}, "ttl_s": 3})
        await sync(sites)
        for site in sites:
            await pass_time(site, 4_000)
        await sync(sites)
        state = ams.partition.state
        assert state.expiry.absence(state.read("vm")) == "expired"
        await iad.produce({"remove": ["/unknown"]})
        await pass_time(ams, 4_000)
        told = []
        state.listeners.append(told.append)
        await ams.receive(iad)

        assert (state.expiry.absence(state.read("vm")), told) == ("unheard", ["vm"])
