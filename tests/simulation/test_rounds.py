"""What paces a node's fetches, and when a tail may take them."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from connectors.batches.record_batch import build_batch
from connectors.kafka.consumer.shared_reader import (
    STALLED_S,
    ReadPosition,
    SharedReader,
    Subscription,
)
from connectors.log import FetchedBatches, NewRecord
from tests.harness.waiting import pause_s
from transport.aio import pace as paces
from transport.aio.pace import Pace

TP = ("t", 0)


async def waits_s(pace, count, before=lambda: None):
    loop, waits = asyncio.get_running_loop(), []
    for _ in range(count):
        before()
        began_s = loop.time()
        await pace.wait()
        waits.append(round(loop.time() - began_s, 2))
        pace.add_pause(1)
    return waits


async def test_the_first_rounds_after_a_quiet_time_begin_at_once():
    assert await waits_s(Pace(credit_s=2), 5) == [0, 0, 0, 1, 1]


async def test_a_waiter_ends_the_pause_and_leaves_no_debt():
    pace = Pace()
    assert await waits_s(pace, 5, pace.hurry) == [0] * 5
    assert await waits_s(pace, 1) == [1]

    asyncio.get_running_loop().call_later(0.25, pace.hurry)
    assert await waits_s(pace, 2) == [0.25, 1]


@pytest.mark.parametrize(("cores", "round_s"), [(0.1, 1), (0.3, 2), (1.0, 3)])
async def test_rounds_grow_while_the_event_loop_is_busy(monkeypatch, cores, round_s):
    loop, pace = asyncio.get_running_loop(), Pace()
    monkeypatch.setattr(paces, "time", SimpleNamespace(thread_time=lambda: cores * loop.time()))

    for _ in range(2):
        began_s = loop.time()
        pace.add_round(1)
        await pace.wait()

    assert loop.time() - began_s == pytest.approx(round_s, abs=0.01)


def fetched(offsets, leader_epoch):
    batches = [at.to_bytes(8) + build_batch([NewRecord(None, b"v", (), 1)])[8:] for at in offsets]
    return FetchedBatches(*TP, offsets.start, offsets.stop, 9, batches, leader_epoch=leader_epoch)


async def test_a_tail_that_is_ahead_gets_only_what_it_lacks():
    positions = {TP: ReadPosition(3, "id", 7)}
    subscription = Subscription(positions)

    subscription.offer([fetched(range(2), 7), fetched(range(2, 5), 7)])

    assert await subscription.take() == [fetched(range(3, 5), 7)]
    assert positions == {TP: ReadPosition(5, "id", 7)}


@pytest.mark.parametrize("offsets", [range(1, 5), range(3, 5)], ids=["ahead", "level"])
async def test_a_tail_checks_a_new_leader_epoch_by_itself(offsets):
    positions = {TP: ReadPosition(3, "id", 7)}
    subscription = Subscription(positions)

    subscription.offer([fetched(offsets, 8)])

    assert await subscription.take() == []
    assert positions == {TP: ReadPosition(3, "id", 7)}


@pytest.fixture
def shared(monkeypatch):
    reader = Mock(read=AsyncMock(return_value=[]), topic_id=lambda *_: "id")
    monkeypatch.setattr(
        "connectors.kafka.consumer.shared_reader.KafkaBatchReader", lambda *_: reader
    )
    main = SharedReader({})
    main.follow(TP, 0)
    return main


async def test_a_tail_does_not_take_the_pause_between_rounds_for_a_stall(shared):
    shared.pause_s = 2 * STALLED_S
    await shared.read()
    subscription = shared.subscribe({TP: ReadPosition(0, "id")})

    await pause_s(shared.pause_s)
    assert not subscription.has_ended
    await pause_s(2 * STALLED_S)
    assert subscription.has_ended


async def test_a_tail_reads_by_itself_while_one_of_its_partitions_is_paused(shared):
    positions = {TP: ReadPosition(0, "id")}
    await shared.read()
    subscription = shared.subscribe(positions)

    shared.pause(*TP)
    assert subscription.has_ended
    assert shared.subscribe(positions) is None
    shared.resume(*TP)
    assert shared.subscribe(positions) is not None
