"""A coroutine in time slices shares the loop, and ends as it would without them."""

import asyncio
from types import SimpleNamespace

import pytest

from transport.aio import time_slices
from transport.aio.time_slices import SLICE_S, in_time_slices


async def sliced(work):
    return await in_time_slices(work)


@pytest.mark.parametrize(
    ("others_s", "expected"), [(0, [10, 20, 30]), (0.1, [10, 58, 106]), (60, [10, 106, 202])]
)
async def test_a_slice_grows_with_the_turns_of_other_tasks(monkeypatch, others_s, expected):
    items, seen = [], []
    clock = SimpleNamespace(monotonic=lambda: len(items) * SLICE_S / 9.55 + len(seen) * others_s)
    monkeypatch.setattr(time_slices, "time", clock)

    async def work():
        for item in range(250):
            items.append(item)
            await asyncio.sleep(0)
        return "done"

    task = asyncio.create_task(sliced(work()))
    while not task.done():
        await asyncio.sleep(0)
        seen.append(len(items))

    assert (seen[:3], task.result()) == (expected, "done")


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
