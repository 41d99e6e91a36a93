"""When a request times out, and the timeouts around it."""

import asyncio
import weakref
from unittest.mock import Mock

import pytest

from connectors.kafka.transfers import Inflow, Transfer
from connectors.stalls import stall_timeout
from connectors.timing import now_s


async def given_up_at(*, unsent=lambda: 0, receiving_s=0, arrival_s=0):
    """Return when a request of 1,000 bytes with a timeout of 10 s fails; no response comes."""
    loop, inflow = asyncio.get_running_loop(), Inflow()
    transport = Mock(is_closing=bool, get_extra_info={}.get, get_write_buffer_size=unsent)
    transfer = Transfer(transport, inflow, 10)
    transfer.allow_for(1_000, arrival_s)
    for second in range(receiving_s):
        loop.call_later(second + 0.9, inflow.note, 100)
    with pytest.raises(TimeoutError):
        await transfer.wait(loop.create_future())
    return now_s()


@pytest.mark.parametrize(
    ("line", "expected_s"),
    [
        pytest.param({}, 10, id="silent"),
        pytest.param({"receiving_s": 60}, 70, id="the response stops"),
        pytest.param({"unsent": lambda: max(400, 1_000 - 10 * now_s())}, 70, id="sending stops"),
        pytest.param({"unsent": lambda: 50 * (int(now_s()) % 2)}, 10, id="only later requests go"),
        pytest.param({"arrival_s": 40}, 40, id="a proxy has taken it"),
        pytest.param({"arrival_s": 40, "unsent": lambda: 1_000}, 10, id="nobody takes it"),
    ],
)
async def test_the_timeout_counts_from_the_last_byte(line, expected_s):
    assert expected_s - 1 < await given_up_at(**line) <= expected_s + 0.01


async def test_a_response_is_freed_without_the_cycle_collector():
    response = asyncio.Future()
    response.set_result(b"megabytes")
    await Transfer(Mock(), Inflow(), 10).wait(response)
    response = weakref.ref(response)
    assert response() is None


async def test_timeouts_around_a_transfer_last_while_it_moves():
    with pytest.raises(TimeoutError):
        async with stall_timeout(4), stall_timeout(6):
            await given_up_at(receiving_s=30)
    assert now_s() == pytest.approx(34)


async def test_the_transfer_of_another_task_prolongs_no_timeout():
    other = asyncio.create_task(given_up_at(receiving_s=30))
    with pytest.raises(TimeoutError):
        async with stall_timeout(4):
            await other
    assert now_s() == pytest.approx(4)
