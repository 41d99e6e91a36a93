"""Work that goes on after its caller has been cancelled."""

import asyncio
import gc

import pytest

from connectors.timing import shielded
from schemas.errors import WriterFencedError


@pytest.mark.parametrize("fails_after_s", [0, 1])
async def test_an_error_that_nobody_waits_for_is_not_logged(fails_after_s):
    loop, logged = asyncio.get_running_loop(), []
    loop.set_exception_handler(lambda _, context: logged.append(context["message"]))
    work = loop.create_future()
    caller = asyncio.create_task(shielded(work))
    await asyncio.sleep(0)

    caller.cancel()
    if fails_after_s:
        await asyncio.sleep(fails_after_s)
    work.set_exception(WriterFencedError("another node took over"))
    await asyncio.wait([caller])
    await asyncio.sleep(0)
    assert caller.cancelled()
    del work, caller
    gc.collect()

    assert not logged
