"""While a region cannot be reached, a third one passes its state changes on, each once."""

from tests.support.links import PARTITION_COUNT, Region, assert_same, has_all, shipping
from tests.support.waiting import until

WAIT_S = 20


async def test_a_third_region_passes_on_what_the_link_does_not_bring() -> None:
    fra, ams, iad = Region("fra"), Region("ams"), Region("iad")
    iad.replica.regions = frozenset({"fra", "ams", "iad"})
    await fra.produce(20)
    async with (
        ams.listening(),
        iad.listening(relays=["ams"]) as listener,
        shipping(fra, "ams", ams.address),
        shipping(ams, "iad", iad.address),
    ):
        await until(has_all(iad, fra), WAIT_S, "all records through ams")
        await fra.produce(20)
        await until(has_all(iad, fra), WAIT_S, "later ones through ams")
        assert not listener.has_session("fra")

        async with shipping(fra, "iad", iad.address) as link:
            await until(lambda: link.status.state == "up", WAIT_S, "the link")
            await fra.produce(20)
            await until(has_all(iad, fra), WAIT_S, "all records over the link")

    assert_same(iad, fra)


async def test_who_is_not_trusted_passes_nothing_on() -> None:
    fra, ams, iad = Region("fra"), Region("ams"), Region("iad")
    iad.replica.regions = frozenset({"fra", "ams", "iad"})
    await fra.produce(1)
    async with (
        ams.listening(),
        iad.listening(),
        shipping(fra, "ams", ams.address),
        shipping(ams, "iad", iad.address),
    ):
        await until(has_all(ams, fra), WAIT_S, "all records in ams")
        await ams.produce(3 * PARTITION_COUNT)
        await until(has_all(iad, ams), WAIT_S, "what ams wrote itself")
        assert not iad.exchange.is_served("fra")

    assert {record.headers[-3][1] for record in iad.stored("dwcp.replica.state", 0)} == {b"ams"}
