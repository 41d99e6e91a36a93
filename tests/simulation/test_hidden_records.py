"""A change behind an open transaction has seen what its region had when it was appended."""

import asyncio
from random import Random

import pytest

from schemas.state_records import MARK
from streams.state.rules import unseen
from streams.topics import STATE
from tests.harness.conversions import faust_json
from tests.harness.random_changes import any_change
from tests.harness.stepped_sites import switched_sites, sync

PUTS = ({"document": {"step": 1}}, {"document": {"step": 2}}, {"step": 2, "n": 5})
RACES = [
    PUTS,
    ({"document": None}, {"document": {"n": 2}}, {"n": 2}),
    ({"patch": {"/a": 1}}, {"patch": {"/a": 2}}, {"a": 2, "n": 5}),
    ({"patch": {"/n": 100}}, {"add": {"/n": 1}}, {"a": [0], "n": 101}),
    ({"patch": {"/a": []}}, {"insert": {"/a": [2]}}, {"a": [2], "n": 5}),
    ({"patch": {"/a/0": 1}}, {"patch": {"/a/0": 2}}, {"a": [2], "n": 5}),
    ({"patch": {"/a/0": 1, "/b": 1}}, {"patch": {"/a": []}}, {"a": [], "b": 1, "n": 5}),
]


@pytest.fixture
async def sites():
    async with switched_sites() as sites:
        await write(sites[1], {"document": {"a": [0]}})
        await write(sites[1], {"add": {"/n": 5}})
        await sync(sites)
        await sites[0].partition.snapshot()
        yield sites


async def write(site, change):
    await asyncio.sleep(0.01)
    await site.produce(change)


async def write_abroad(sites, change):
    ams, iad = sites
    await write(iad, change)
    await iad.settle()
    await ams.receive(iad)


def open_transaction(site):
    site.cluster.open_transactions[STATE, 0] = site.cluster.bounds((STATE, 0)).high_watermark


@pytest.mark.parametrize("new_owner", ["never", "meanwhile", "afterwards"])
@pytest.mark.parametrize(("hidden", "later", "expected"), RACES)
async def test_it_replaces_nothing_that_came_later(sites, hidden, later, expected, new_owner):
    ams, iad = sites
    open_transaction(ams)
    await write(ams, hidden)
    await write_abroad(sites, later)
    assert ams.shown("vm") == iad.shown("vm")

    ams.partition.amender.note_progress()
    await ams.partition.snapshot()
    if new_owner == "meanwhile":
        await ams.restart()
    ams.cluster.open_transactions.clear()
    if new_owner == "afterwards":
        await ams.restart()

    assert await sync(sites) == expected
    assert await ams.reasons() == []


@pytest.mark.parametrize(("hidden", "later", "expected"), RACES)
async def test_nor_does_a_change_that_is_converted_first(sites, hidden, later, expected):
    ams, _ = sites
    open_transaction(ams)
    await asyncio.sleep(0.01)
    await ams.append(faust_json(entity="vm", **hidden))
    await write_abroad(sites, later)
    ams.cluster.open_transactions.clear()
    await ams.settle()

    assert await sync(sites) == expected


@pytest.mark.parametrize("is_restarted", [False, True])
async def test_it_replaces_what_came_earlier_during_the_transaction(sites, is_restarted):
    ams, _ = sites
    open_transaction(ams)
    await ams.append(MARK)
    await write_abroad(sites, {"add": {"/n": 10}})
    await write(ams, {"patch": {"/n": 100}})
    await write_abroad(sites, {"add": {"/n": 1}})
    if is_restarted:
        await ams.restart()
    ams.cluster.open_transactions.clear()

    assert (await sync(sites))["n"] == 101


@pytest.mark.parametrize("cause", ["memory", "snapshot"])
async def test_without_the_earlier_entity_the_later_stamp_wins(sites, monkeypatch, cause):
    ams, _ = sites
    hidden, later, expected = PUTS
    if cause == "memory":
        monkeypatch.setattr(unseen, "KEPT_BYTES_MAX", 0)
    open_transaction(ams)
    await write(ams, hidden)
    await write_abroad(sites, later)
    if cause == "snapshot":
        assert not await ams.partition.snapshot()
        await asyncio.sleep(61)
        assert await ams.partition.snapshot()
        await ams.restart()
    ams.cluster.open_transactions.clear()

    assert await sync(sites) == expected


async def random_history(seed, *, is_hidden):
    dice = Random(seed)
    async with switched_sites() as sites:
        ams, iad = sites
        if is_hidden:
            open_transaction(ams)
        for _ in range(12):
            if dice.random() < 0.5:
                await write(ams, any_change(dice))
            else:
                await write_abroad(sites, any_change(dice))
        ams.cluster.open_transactions.clear()
        for origin, peer in [(ams, iad), (iad, ams)] * 2:  # an arrival may cause amendments
            await origin.settle()
            await peer.receive(origin)
        return await sync(sites), await ams.reasons()


@pytest.mark.parametrize("seed", range(10))
async def test_the_transaction_changes_no_result(seed):
    assert await random_history(seed, is_hidden=True) == await random_history(seed, is_hidden=False)
