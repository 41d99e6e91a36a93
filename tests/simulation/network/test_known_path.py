"""A mirrored backlog on a long link whose rate the forecast knew."""

import asyncio
import contextlib
import time
from unittest.mock import patch

import pytest

from connectors.log import NewRecord, TopicSpec
from schemas.addresses import split_address
from tests.harness.faults.proxy import FaultyLink
from tests.harness.simulated.nodes.world import LEAN, Timers, World

BYTES_PER_S = 3_000_000
DELAY_MS = 250
RECORD_BYTES = 50_000


def _last_values(cluster, topic):
    return [
        [record.value for record in cluster.read(topic, number, max(0, end - 3), end).records[-1:]]
        for number, (_, end) in enumerate(cluster.offsets(topic))
    ]


class LongLink(World):
    """Iad mirrors `wide` and `quiet` from ams, which dials it through the proxy `wan`."""

    def __init__(self):
        sections = {
            "forecast": {"enabled": True},
            "mirror": {"enabled": True, "encoding": "raw"},
            "state": {"partition_count": 1},
            "baselines": {"interval_s": 0},
        }
        rare = Timers.ALL & ~Timers.STREAMS
        super().__init__(["ams", "iad"], settings=LEAN | sections, rare=rare)
        self.ams, self.iad = self

    def _path_between(self, _source, _target):
        """Only the proxy delays."""
        return self.network.path

    @contextlib.asynccontextmanager
    async def mirroring(self):
        host, port = split_address(*self.iad.link_addresses)
        self.wan = FaultyLink(host, port, delay_ms=DELAY_MS, rate_bytes_per_s=BYTES_PER_S)
        async with self:
            self.enter_context(patch("streams.state.gossip.sending.sweeper.SEARCH_PAUSE_S", 3_600))
            self.push_async_callback(self.wan.stop)
            self.ams.configure(peers={"iad": [f"127.0.0.1:{await self.wan.start()}"]})
            await self.start("iad", "ams")
            for topic, partitions in (("wide", 4), ("quiet", 1)):
                self.ams.cluster.create(TopicSpec(topic, partitions))
                await self.iad.node.post("/mirror", {"from": "ams", "topic": topic})
            await asyncio.sleep(8)
            yield self

    @property
    def status(self):
        (sender,) = self.ams.node.module("links").senders.senders
        return sender.status

    async def learn_and_restart(self):
        await self.copy(16 * BYTES_PER_S)  # with fewer samples, their phase decides the forecast
        await self.ams.stop()
        await self.ams.start()
        await asyncio.sleep(8)

    def is_copied(self, topic):
        """Tell whether the last record of each partition has arrived."""
        source, target = self.ams.cluster, self.iad.cluster
        return _last_values(source, topic) == _last_values(target, f"ams.{topic}")

    async def copy(self, size_bytes):
        """Return how long a backlog took, and each quiet record that was written meanwhile."""
        for number in range(size_bytes // RECORD_BYTES):
            record = NewRecord(None, self.dice.randbytes(RECORD_BYTES), (), 1)
            self.ams.cluster.append("wide", number % 4, record)
        began_s, quiet_s = time.monotonic(), []
        quiet = asyncio.ensure_future(self._time_quiet_records(quiet_s))
        try:
            await self.until(lambda: self.is_copied("wide"), 200, "the backlog")
        finally:
            quiet.cancel()
        return time.monotonic() - began_s, quiet_s

    async def _time_quiet_records(self, delays_s):
        while True:
            await asyncio.sleep(0.5)
            self.ams.cluster.append("quiet", 0, NewRecord(None, self.dice.randbytes(8), (), 1))
            written_s = time.monotonic()
            await self.until(lambda: self.is_copied("quiet"), 200, "the quiet record")
            delays_s.append(time.monotonic() - written_s)


@pytest.mark.long_except("100-60-0")
@pytest.mark.parametrize("idle_s", [0, 0.3, 0.55, 0.8])
@pytest.mark.parametrize(("slower", "seconds"), [(10, 30), (100, 60)])
async def test_a_forecast_that_is_far_too_high_holds_no_quiet_topic(slower, seconds, idle_s):
    """`pytest -s` prints the waits."""
    async with LongLink().mirroring() as link:
        await link.learn_and_restart()
        await asyncio.sleep(idle_s)
        assert link.status.control.start_bytes_s > BYTES_PER_S / 2
        link.wan.reshape(delay_ms=DELAY_MS, rate_bytes_per_s=BYTES_PER_S / slower)
        took_s, quiet_s = await link.copy(seconds * BYTES_PER_S // slower)

        assert link.status.sessions == 1
    print(f"\nlongest wait {max(quiet_s):.1f} s: a forecast {slower} times too high")  # noqa: T201
    assert took_s < seconds + 3
    assert max(quiet_s) < 5 + slower / 20
    assert quiet_s[-1] < 5 + slower / 50  # a record of the backlog takes 1.7 s at the lower rate
