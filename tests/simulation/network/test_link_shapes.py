"""Sessions with default timers on thin and on long lines."""

import asyncio
import contextlib
import time
from random import Random

import pytest

from connectors.log import NewRecord
from dwcp.demo.shaper import ShapedLink
from schemas.addresses import split_address
from streams import topics
from tests.harness.links import Region, assert_same, has_all, shipping
from tests.harness.waiting import until
from transport.aio.stream_pool import StreamSettings
from transport.amst.stream_count import START_COUNT
from transport.session.events import LinkSettings

RECORD_BYTES = 900_000
RECORD_COUNT = 5


@contextlib.asynccontextmanager
async def transfer(bytes_per_s, delay_ms=50):
    ams, iad = Region("ams"), Region("iad")
    ams.settings = iad.settings = LinkSettings()
    line = ShapedLink(*split_address(iad.address), delay_ms=delay_ms, rate_bytes_per_s=bytes_per_s)
    address, streams = f"127.0.0.1:{await line.start()}", StreamSettings(count=START_COUNT)
    for seed in range(RECORD_COUNT):
        record = NewRecord(None, Random(seed).randbytes(RECORD_BYTES))
        await ams.log.append(topics.STATE, 0, [record])
    try:
        async with (
            iad.listening() as listener,
            shipping(ams, "iad", address, streams=streams) as link,
        ):
            yield ams, iad, line, link, listener
    finally:
        await line.stop()


@pytest.mark.long
@pytest.mark.parametrize(("bytes_per_s", "delay_ms"), [(64_000, 50), (64_000, 300), (250_000, 50)])
async def test_large_records_cross_once_in_one_session(bytes_per_s, delay_ms):
    size_bytes = RECORD_COUNT * RECORD_BYTES
    async with transfer(bytes_per_s, delay_ms) as (ams, iad, line, link, _):
        await until(has_all(iad, ams), size_bytes / bytes_per_s / 0.9, "the records")

        assert link.status.sessions == 1
        assert line.forward_bytes < 1.02 * size_bytes
        assert link.status.rtt_ms < 4_000
    assert_same(iad, ams)


async def test_both_ends_notice_a_cut_in_the_middle_of_a_record():
    async with transfer(64_000) as (_, _, line, link, listener):
        await asyncio.sleep(10)
        assert link.status.state == "up"
        line.cut()
        cut_s = time.monotonic()
        await until(
            lambda: link.status.state == "down" and not listener.has_session("ams"), 60, "the end"
        )

        assert time.monotonic() - cut_s < 5.2


@pytest.mark.long
async def test_the_streams_of_a_long_link_open_together():
    async with transfer(1e6, delay_ms=250) as (_, _, _, link, _):
        await until(lambda: bool(link.sessions), 10, "the session")
        await asyncio.sleep(0.9)

        assert len(link.session.keeper.streams.streams) == START_COUNT
