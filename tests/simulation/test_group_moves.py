"""A consumer group changes region, and reads each record once. `tests/soak` has more seeds."""

import asyncio
import random

import pytest

from connectors.log import NewRecord
from tests.harness.simulated.moving_group import (
    GROUP,
    assert_each_record_is_read_once,
    consume,
    move,
    start_both,
)
from tests.harness.waiting import pause_s


@pytest.mark.long_except("False")
@pytest.mark.parametrize("has_gaps", [True, False])
async def test_a_group_that_changes_region_reads_each_record_once(mirrors, monkeypatch, has_gaps):
    await assert_each_record_is_read_once(mirrors, monkeypatch, 0, has_gaps=has_gaps)


@pytest.mark.long
async def test_a_move_waits_for_offsets_in_an_open_transaction(mirrors):
    nodes, east = start_both(mirrors, random.Random(0)), mirrors.east
    east.append("orders", 0, NewRecord(None, b"0"))
    east.group_offsets[GROUP] = {("orders", 0): 0}
    east.groups_with_pending_commit.add(GROUP)
    moving = mirrors.run(move(mirrors, nodes["west"]))
    await pause_s(30)
    assert not moving.done()
    assert consume(east) == [0]
    east.groups_with_pending_commit.clear()
    await asyncio.wait_for(moving, 60)
    assert consume(mirrors.west) == []
