"""A table under faults: single ones, and those of a seeded schedule."""

import asyncio

import pytest

from schemas.errors import LogUnavailableError
from tests.harness.simulated.table_schedule import run_schedule
from tests.harness.simulated.tables import TOPIC, sites


@pytest.fixture
async def east():
    async with sites("east") as (site,):
        await site.region.start()
        site.create(1)
        await site.add()
        site.produce("a", {"n": 1})
        await site.shows({"a": {"n": 1}})
        await asyncio.sleep(1)
        yield site


async def test_a_fetch_that_faust_drops_in_a_rebalance_is_loaded(east):
    east.produce("a", {"n": 2})
    east.cluster.appended.set()
    for _ in range(100):
        east.region.node.app.flow_control.clear()
        await asyncio.sleep(0)
    await east.shows({"a": {"n": 2}})


async def test_a_table_stops_even_if_an_error_meets_its_removal(east):
    async def fail_when_cancelled(call):
        if call[:2] == ("fetch", (TOPIC,)) and not is_removed.is_set():
            is_removed.set()
            try:
                await east.remove()
                await asyncio.sleep(5)
            except asyncio.CancelledError:
                raise LogUnavailableError("the connection is closed") from None

    is_removed = asyncio.Event()
    east.region.node.on_call = fail_when_cancelled
    east.produce("b", {"n": 2})
    await asyncio.sleep(5)
    assert (await east.region.node.get(f"/state/{TOPIC}/b"))[0] == 404
    await east.add()
    await east.shows({"a": {"n": 1}, "b": {"n": 2}})


async def test_rows_behind_an_open_transaction_count_as_lag(east):
    east.cluster.open_transactions[TOPIC, 0] = 1
    east.produce("b", {"n": 2})
    await asyncio.sleep(35)
    assert east.status()[0]["lag"] == 1
    assert f"open transaction at offset 1 of {TOPIC}/0" in east.troubles()[0]
    east.cluster.open_transactions.clear()
    await east.shows({"a": {"n": 1}, "b": {"n": 2}})
    assert not east.troubles()


@pytest.mark.long("the other tests here, test_tables.py and unit/tables/test_stamps.py")
@pytest.mark.parametrize("seed", range(8))
async def test_regions_agree_with_the_model_after_faults(seed):
    await run_schedule(seed)
