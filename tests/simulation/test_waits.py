"""The wait for the first of several jobs, and the timed wait for an event."""

import asyncio

import pytest

from connectors.timing import first_of, now_s, wait_for_event


async def clean_up_slowly(ended):
    try:
        await asyncio.Event().wait()
    finally:
        await asyncio.sleep(1)
        ended.append("cleaned up")


async def fail(text):
    raise ValueError(text)


async def test_coroutines_end_with_the_wait_and_the_callers_tasks_go_on():
    ended, task = [], asyncio.create_task(asyncio.sleep(10, "finished"))

    await first_of(clean_up_slowly(ended), task, asyncio.sleep(2))

    assert ended == ["cleaned up"]
    assert await task == "finished"


async def test_of_jobs_that_end_together_the_first_error_is_raised():
    with pytest.raises(ValueError, match="first"):
        await first_of(asyncio.Event().wait(), fail("first"), *map(fail, ["later"] * 20))


async def test_a_job_that_ends_well_hides_no_error():
    stop = asyncio.Event()
    stop.set()

    with pytest.raises(ValueError, match="broken"):
        await first_of(stop.wait(), fail("broken"))


async def test_a_cancelled_wait_ends_its_coroutines_first():
    ended = []

    with pytest.raises(TimeoutError):
        await asyncio.wait_for(first_of(clean_up_slowly(ended)), 2)

    assert ended == ["cleaned up"]


@pytest.mark.parametrize(
    ("limit_s", "has_come", "waited_s"), [(2, False, 2), (9, True, 5), (None, True, 5)]
)
async def test_a_timed_wait_tells_whether_the_event_has_come(limit_s, has_come, waited_s):
    event, start_s = asyncio.Event(), now_s()
    asyncio.get_running_loop().call_later(5, lambda: (event.set(), event.clear()))

    assert await wait_for_event(event, limit_s) is has_come
    assert now_s() - start_s == pytest.approx(waited_s)
