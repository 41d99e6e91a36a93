"""An undo among 100,000 entities on real Kafka, and what the history costs. `-s` prints figures."""
# ruff: noqa: T201 - the figures are its result

import asyncio
import contextlib
import json
import os
import statistics
import sys
import time
from random import Random
from unittest.mock import patch

import psutil
import pytest
from dwcp_client import Client

from benchmarks.state_rates.stock import merged_consumer, until_the_end
from connectors.embedded.broker import KafkaBroker
from connectors.embedded.host import free_port
from connectors.kafka.log import KafkaLog
from connectors.producer import ProducerSettings, StateProducer
from connectors.timing import wall_ms
from dwcp.client.http import get_json
from dwcp.demo.cluster import ClusterSettings, DemoCluster
from dwcp.demo.node import NodeProcess
from schemas.past_times import time_text
from streams.topics import HISTORY, MERGED, SNAPSHOTS
from tests.harness.stock import StockKafka
from tests.harness.waiting import pause_s

pytestmark = pytest.mark.timeout(900)

ENTITY_COUNT = 100_000
PARTITION_COUNT = 4
HOUR_S = 2.5
HOURLY_WRITES = int(os.environ.get("HOURLY_WRITES", "5000"))
REPEATS = int(os.environ.get("REPEATS", "3"))
SHORT_HOURS = f"""
from streams.state.history import checkpoints
from streams.state.history.io import keeper
checkpoints.HOUR_MS = checkpoints.INTERVAL_MS_MIN = {int(HOUR_S * 1_000)}
keeper.ROUND_S = keeper.TICK_S = {HOUR_S / 6}
"""


def item(number, version):
    dice = Random(f"{number}/{version}")
    document = {"cents": dice.randrange(10_000), "name": dice.randbytes(40).hex(), "v": version}
    return f"items/{number}", document


async def write(bootstrap, entities):
    settings = ProducerSettings(pending_changes_max=50_000)
    async with (
        KafkaLog({"bootstrap_servers": bootstrap}) as log,
        StateProducer(log, name="shop", settings=settings) as states,
    ):
        stored = [
            await (states.delete(name) if document is None else states.put(name, document))
            for name, document in entities
        ]
        await asyncio.gather(*stored)


async def reach(url, condition):
    async with asyncio.timeout(120):
        while not condition(await get_json(url, "/status")):
            await pause_s(0.1)


def is_published(status):
    return not (status["merged_topic"]["behind_s"] or status["merged_topic"]["waiting"])


async def command(*words):
    """Return a command's exit code, its output and its seconds."""
    began_s = time.monotonic()
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "dwcp", *words, stdout=asyncio.subprocess.PIPE
    )
    output, _ = await process.communicate()
    return process.returncode, output.decode(), time.monotonic() - began_s


def by_id(output):
    return {line["entity"]: line for line in map(json.loads, output.splitlines())}


async def dump(url):
    return by_id((await command("state", "dump", "--url", url))[1])


def merged_records(bootstrap):
    with contextlib.closing(merged_consumer(bootstrap, PARTITION_COUNT, from_start=True)) as reader:
        return [(record.key(), record.value()) for record in until_the_end(reader, PARTITION_COUNT)]


@contextlib.asynccontextmanager
async def watched(region):
    """Hold a lock of 3 s, and yield the node's memory before, its peak and its longest answer."""
    process = psutil.Process(region.node.pid)
    seen = dict.fromkeys(("before_mib", "peak_mib"), process.memory_info().rss >> 20)
    seen["longest_read_ms"] = 0

    async def sample(client):
        while True:
            began_s = time.monotonic()
            await client.get(item(ENTITY_COUNT - 1, 0)[0])
            read_ms = round((time.monotonic() - began_s) * 1_000)
            seen["longest_read_ms"] = max(seen["longest_read_ms"], read_ms)
            seen["peak_mib"] = max(seen["peak_mib"], process.memory_info().rss >> 20)
            await pause_s(0.02)

    async with Client([region.url]) as client, client.keys.lock("leader", ttl_s=3) as lock:
        async with asyncio.TaskGroup() as tasks:
            sampling = tasks.create_task(sample(client))
            yield seen
            sampling.cancel()
        assert not lock.lost.is_set()


async def test_a_bad_deploy_is_undone_after_compaction_and_a_restart(tmp_path):
    cluster = DemoCluster(ClusterSettings(("east", "west"), tmp_path))
    east, west = regions = cluster.regions.values()
    try:
        await cluster.start()
        await cluster.wait_for_routes()
        await write(east.broker.bootstrap, (item(number, 0) for number in range(ENTITY_COUNT)))
        for region in regions:
            await reach(region.url, lambda s: s["entities"] == ENTITY_COUNT and is_published(s))
        good = await dump(east.url)
        before = time_text(wall_ms())
        kafka = StockKafka(east.broker.bootstrap)
        for topic in (MERGED, SNAPSHOTS):
            kafka.alter(topic, {"segment.ms": "1000", "max.compaction.lag.ms": "1000"})

        for version in range(1, 11):
            await write(west.broker.bootstrap, (item(number, version) for number in range(1_000)))
        await write(west.broker.bootstrap, ((f"items/{n}", None) for n in range(1_000, 1_100)))
        await write(west.broker.bootstrap, (item(-number, 1) for number in range(1, 101)))
        _, erased, _ = await command(
            "erase", "items/7", "--url", west.url, "--search-s=1", "--json"
        )
        assert not json.loads(erased)["waiting"]
        del good["items/7"]
        lost_name = item(1, 0)[1]["name"].encode()
        async with asyncio.timeout(120):
            while any(
                lost_name in (value or b"")
                for _, value in await asyncio.to_thread(merged_records, east.broker.bootstrap)
            ):
                await write(west.broker.bootstrap, (item(n, wall_ms()) for n in range(10, 40)))
                await pause_s(3)  # that write closes the segments
        await asyncio.gather(*(region.stop_node() for region in regions))
        await asyncio.gather(*(region.start_nodes() for region in regions))
        for region in regions:
            await reach(region.url, is_published)

        async with watched(east) as seen:
            _, past, dump_s = await command("state", "dump", "--url", east.url, "--at", before)
            options = ("--prefix=items/", "--to", before, "--url", east.url, "--yes", "--json")
            code, output, undo_s = await command("state", "undo", *options)
        done = json.loads(output)
        assert (code, done["change"], done["bring_back"], done["delete"]) == (0, 999, 100, 100)
        assert by_id(past) == good
        await pause_s(2)  # for the other region
        for region in regions:
            assert await dump(region.url) == good
        print(f"\ndump --at: {dump_s:.1f} s; plan and undo: {undo_s:.1f} s; node: {seen}")
    finally:
        await cluster.stop()


class Site:
    """A region of one node, which is joined by a second for a takeover."""

    def __init__(self, folder, state):
        settings = {"log.retention.check.interval.ms": "1000", "file.delete.delay.ms": "0"}
        self.broker = KafkaBroker(folder / "kafka", port=free_port(), settings=settings)
        self.first, self.second = (NodeProcess(name, folder / name) for name in ("a", "b"))
        kafka = {"bootstrap": self.broker.bootstrap}
        self.config = {"region": "east", "kafka": kafka, "link": {"plain": True}, "state": state}
        self.seconds = {"restart": [], "takeover": [], "new reader": []}

    async def stop(self):
        await asyncio.gather(self.first.stop(), self.second.stop())
        await self.broker.stop()

    def disk_mib(self, topics):
        segments = self.broker.data_dir.glob(f"log/{topics}-[0-9]*/*.log")
        return sum(path.stat().st_size for path in segments) / (1 << 20)

    async def measure(self):
        """The other site is stopped meanwhile."""
        with self._timing("restart"):
            await self.first.start(self.config)
            await reach(self.first.url, is_published)
        with self._timing("takeover"):
            await self.second.start(self.config)
            await reach(self.second.url, lambda s: s["ownership"]["holds"] and is_published(s))
        await asyncio.gather(self.first.stop(), self.second.stop())
        with self._timing("new reader"):
            records = await asyncio.to_thread(merged_records, self.broker.bootstrap)
        assert len({key for key, value in records if value}) == ENTITY_COUNT

    def checkpoint_count(self):
        return (self.first.folder / "node.log").read_text().count("checkpoint.written")

    @contextlib.contextmanager
    def _timing(self, name):
        began_s = time.monotonic()
        yield
        self.seconds[name].append(time.monotonic() - began_s)


async def write_a_day(sites):
    dice = Random(0)
    for hour in range(26):
        began_s = time.monotonic()
        count = HOURLY_WRITES if hour else ENTITY_COUNT
        entities = [item(number, hour) for number in dice.sample(range(ENTITY_COUNT), count)]
        await asyncio.gather(*(write(site.broker.bootstrap, entities) for site in sites))
        await pause_s(began_s + HOUR_S - time.monotonic())
    for site in sites:
        await reach(site.first.url, is_published)


async def test_the_history_costs_little_after_a_day_of_writes(tmp_path):
    """Only the history's hours are short. Nothing else ages, so the other topics stay small."""
    kept, plain = sites = Site(tmp_path / "on", {}), Site(tmp_path / "off", {"history_hours": 0})
    (tmp_path / "sitecustomize.py").write_text(SHORT_HOURS)
    path = os.pathsep.join(filter(None, (os.environ.get("PYTHONPATH"), str(tmp_path))))
    async with contextlib.AsyncExitStack() as stack:
        for site in sites:
            stack.push_async_callback(site.stop)
        await asyncio.gather(*(site.broker.start() for site in sites))
        with patch.dict(os.environ, PYTHONPATH=path):
            await asyncio.gather(*(site.first.start(site.config) for site in sites))
        await write_a_day(sites)
        await asyncio.gather(*(site.first.stop() for site in sites))
        history_mib, rest_mib = kept.disk_mib(HISTORY), plain.disk_mib("dwcp.*")
        print(f"\n{kept.checkpoint_count()} checkpoints: {history_mib:.1f} MiB", flush=True)
        assert kept.checkpoint_count() >= 2 * PARTITION_COUNT
        for repeat in range(REPEATS):
            for site in sites[:: -1 if repeat % 2 else 1]:
                await site.measure()
                print(site.config["state"], site.seconds, flush=True)

        # A node without checkpoints writes one of each partition, which is one snapshot.
        await plain.first.start(plain.config | {"state": {}})
        async with asyncio.timeout(60):
            while plain.checkpoint_count() < PARTITION_COUNT:
                await pause_s(0.5)
        snapshot_mib = plain.disk_mib(HISTORY)

    print(f"\n{HOURLY_WRITES:,} writes an hour; seconds with the history, and without:")
    for name in kept.seconds:
        both = [sorted(round(s, 2) for s in site.seconds[name]) for site in sites]
        ratio = statistics.median(both[0]) / statistics.median(both[1])
        print(f"{name}: {both[0]}, {both[1]}; medians {ratio - 1:+.0%}")
    print(
        f"{HISTORY}: {history_mib:.1f} MiB, or {history_mib / snapshot_mib:.2f} snapshots of "
        f"{snapshot_mib:.1f} MiB; all topics without it: {rest_mib:.1f} MiB"
    )
    assert history_mib <= snapshot_mib + rest_mib / 3
