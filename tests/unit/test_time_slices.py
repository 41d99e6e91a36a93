"""A coroutine in time slices shares the loop, and ends as it would without them."""

import asyncio
import itertools
from types import SimpleNamespace

import pytest

from transport.aio import time_slices
from transport.aio.time_slices import SLICE_S, in_time_slices


async def sliced(work):
    return await in_time_slices(work)


async def test_other_tasks_get_a_turn_when_a_slice_is_used_up(monkeypatch):
    ticks = itertools.count()
    clock = SimpleNamespace(monotonic=lambda: next(ticks) * SLICE_S / 9.5)
    monkeypatch.setattr(time_slices, "time", clock)
    items, seen = [], []

    async def work():
        for item in range(35):
            items.append(item)
            await asyncio.sleep(0)
        return "done"

    task = asyncio.create_task(sliced(work()))
    while not task.done():
        await asyncio.sleep(0)
        seen.append(len(items))

    assert (seen, task.result()) == ([10, 20, 30, 35], "done")


async def test_a_cancellation_reaches_the_work_which_may_still_wait():
    async def work():
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            await asyncio.to_thread(int)
            raise KeyError from None

    task = asyncio.create_task(sliced(work()))
    await asyncio.sleep(0)
    task.cancel()
    with pytest.raises(KeyError):
        await task
