"""A link that carries little: before the source's Kafka, between nodes, or before the target's."""

import asyncio
import math
import random
import re
from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from connectors.kafka.connections import Lane
from connectors.kafka.consumer.rounds import SPREAD
from connectors.log import NewRecord, TopicSpec
from connectors.memory import MemoryLog
from connectors.timing import now_s
from streams.mirror.routes.direct import DirectSource
from streams.mirror.rules.rule import Rule
from tests.harness.simulated.broker import FakeBroker
from tests.harness.simulated.mirror_clusters import Cluster
from tests.harness.simulated.thin_source import ThinSource
from tests.harness.waiting import pause_s

PARTITIONS = 12
FAST = 1e9
REST_S = 5  # before each copy
ROUTES = ["direct source", "direct target", "linked source", "linked link", "linked target"]


class ThinMirror:
    """Mirrors `wide` and `quiet`; `line.bytes_per_s` is the rate at the thin place."""

    def __init__(self, regions, route, **wide_rule):
        self.regions, self.dice = regions, random.Random(1)
        regions.east.create(TopicSpec("wide", PARTITIONS, 1, {"max.message.bytes": "9000000"}))
        regions.east.create(TopicSpec("quiet", 1))
        kind, place = route.split()
        source, link = ThinSource(regions.east, FAST), SimpleNamespace(bytes_per_s=FAST)
        self.broker = FakeBroker(regions.west)
        self.line = {"source": source, "link": link, "target": self.broker}[place]
        rules = [Rule("east", "wide", **wide_rule), Rule("east", "quiet")]
        target = regions.start("west", rules, log=lambda c: self.broker.attach(MemoryLog(c)))
        regions.target, source_log = target, source.attach(MemoryLog(regions.east))
        if kind == "direct":
            regions.run(DirectSource(target, "east", source_log, "west.").run(), target)
        else:
            regions.link(regions.start("east", log=lambda _: source_log), target, line=link)

    def values(self, cluster, topic):
        return [[r.value for r in cluster.records(topic, n)] for n in range(PARTITIONS)]

    async def copy(self, sizes, rate, partitions=PARTITIONS):
        """Copy records of these sizes, and a quiet one whenever the last has arrived."""
        regions, west = self.regions, self.regions.west
        await pause_s(REST_S)
        self.line.bytes_per_s = rate
        for number, size in enumerate(sizes):
            record = NewRecord(None, self.dice.randbytes(size), (), 1)
            regions.east.append("wide", number % partitions, record)
        wanted, rows = self.values(regions.east, "wide"), []
        began_s = written_s = now_s()
        delay_s = 0.0
        while regions.row("wide")["records"] < sum(map(len, wanted)):
            assert now_s() - began_s < 300, regions.row("wide")
            delay_s = max(delay_s, now_s() - written_s)
            if west.values("east.quiet") == regions.east.values("quiet"):
                regions.east.write("quiet", "a")
                written_s = now_s()
            await pause_s(0.25)
            rows.append(regions.row("wide"))
        took_s = now_s() - began_s
        await pause_s(0.1)
        assert self.values(west, "east.wide") == wanted
        return SimpleNamespace(
            took_s=took_s, share=sum(sizes) / took_s / rate, quiet_s=delay_s, rows=rows
        )


@pytest.mark.long
@pytest.mark.parametrize("rate", [64_000, 1_000_000])
@pytest.mark.parametrize("route", ROUTES)
async def test_a_backlog_fills_the_link_beside_a_quiet_topic_and_status_says_so(
    sessions, route, rate
):
    size = min(60 * rate, 22_000_000)  # the larger one exceeds `mirror.window_mib`
    copy = await ThinMirror(sessions, route).copy([16_000] * (size // 16_000), rate)

    assert copy.share >= 0.85
    assert copy.quiet_s <= 3
    assert {row["state"] for row in copy.rows} <= {"up", "catching up"}
    shown = re.fullmatch(r"SlowLink: .* ([\d,]+) kB/s", copy.rows[60]["reason"])[1]
    assert 1_000 * int(shown.replace(",", "")) == pytest.approx(rate, rel=0.3)
    row = await sessions.settled("wide")
    assert (row["state"], row["reason"]) == ("up", "")


@pytest.mark.long_except("direct source")
@pytest.mark.parametrize("route", ROUTES)
async def test_a_record_that_outlasts_every_timeout_crosses_once(sessions, route):
    assert (await ThinMirror(sessions, route).copy([5_000_000], 64_000)).share >= 0.85


@pytest.mark.long
@pytest.mark.parametrize("partitions", [1, PARTITIONS])
async def test_batches_of_uneven_size_are_not_fetched_twice(sessions, partitions):
    sizes = random.Random(1).choices(range(20_000, 200_000), k=60)
    copy = await ThinMirror(sessions, "direct source").copy(sizes, 250_000, partitions)
    assert copy.share >= 0.85


@pytest.mark.long
@pytest.mark.parametrize("route", ["direct source", "linked link", "direct target"])
async def test_rounds_follow_a_link_that_slows_down_and_recovers(sessions, route):
    mirror, sizes = ThinMirror(sessions, route), [50_000] * 150
    await mirror.copy(sizes, FAST)

    assert (await mirror.copy(sizes, 250_000)).took_s < 35
    assert (await mirror.copy(sizes[:60], 250_000)).quiet_s <= 4
    assert (await mirror.copy(sizes, FAST)).took_s < 2


@pytest.mark.long_except("direct *-0.45", "linked link-0")
@pytest.mark.parametrize("busy_s", [0, 0.15, 0.3, 0.45])
@pytest.mark.parametrize("route", ROUTES)
async def test_a_fast_path_that_becomes_slow_holds_no_quiet_topic(sessions, route, busy_s):
    """It drops to 250 kB/s once a backlog has run for `busy_s`. `pytest -s` prints the waits."""
    mirror, loop = ThinMirror(sessions, route), asyncio.get_running_loop()
    await mirror.copy([50_000] * 400, FAST)
    for after_s, rate in ((busy_s, 250_000), (70, FAST)):
        loop.call_later(REST_S + after_s, setattr, mirror.line, "bytes_per_s", rate)
    copy = await mirror.copy([50_000] * 800, 40_000_000 if busy_s else 250_000)

    print(f"\nlongest wait {copy.quiet_s:.1f} s: {route}, after {busy_s} s of a backlog")  # noqa: T201
    assert copy.took_s > 20, "the backlog had crossed before"
    # Nothing overtakes a busy link's window of 16 MiB, which takes 67 s.
    assert copy.quiet_s <= (75 if route == "linked link" and busy_s else 10)


async def test_a_quota_that_strikes_in_a_backlog_aborts_nothing(sessions):
    mirror = ThinMirror(sessions, "direct target")
    await mirror.copy([50_000] * 400, FAST)
    asyncio.get_running_loop().call_later(REST_S, setattr, mirror.broker, "throttle_s", 12)

    with capture_logs() as events:
        await mirror.copy([300_000] * 2 * PARTITIONS, FAST)

    assert not {"mirror.again", "mirror.slot_failed"} & {event["event"] for event in events}


@pytest.mark.long
async def test_a_rate_limit_is_kept_from_the_first_round_on(sessions):
    copy = await ThinMirror(sessions, "linked link", limit_mib_s=0.25).copy([16_384] * 320, FAST)

    assert 17 <= copy.took_s <= 21
    assert copy.quiet_s <= 1
    assert not any(row["cause"] for row in copy.rows)


@pytest.mark.long
@pytest.mark.parametrize("size", [8_000, 200_000])
async def test_commits_that_become_slow_are_not_taken_for_a_thin_link(sessions, size):
    mirror = ThinMirror(sessions, "direct target")
    await mirror.copy([1], math.inf)
    send = mirror.broker.send

    async def distant(*arguments):
        await asyncio.sleep(0.4)  # so a transaction takes 2 s, whatever it holds
        return await send(*arguments)

    mirror.broker.send = distant
    assert (await mirror.copy([size] * (16_000_000 // size), FAST)).took_s < 45


@pytest.mark.long
async def test_a_slow_first_commit_leaves_no_long_queue(sessions):
    mirror = ThinMirror(sessions, "linked link")
    send = mirror.broker.send

    async def cold(address, request, lane):
        await asyncio.sleep(2 if lane is Lane.CHECKPOINTS and now_s() < 5 else 0)
        return await send(address, request, lane)

    mirror.broker.send = cold
    await pause_s(5)
    copy = await mirror.copy([16_000] * 500, 250_000)
    assert copy.quiet_s <= 3
    assert copy.share >= 0.85


@pytest.mark.parametrize(
    ("earlier_gaps", "gaps", "replaced"), [(0, 2, [0]), (0, 0, []), (2, 0, [])]
)
async def test_a_late_response_delays_few_partitions_and_only_a_loss_ends_their_connection(
    earlier_gaps, gaps, replaced
):
    cluster = Cluster("wide", partitions=PARTITIONS)
    source = ThinSource(cluster, FAST, round_trip_s=0.1)
    reader = await source.open_batches()

    async def delays_s():
        for partition in range(PARTITIONS):
            cluster.write("wide", "a", partition)
        began_s, delays = now_s(), []
        async with asyncio.timeout(5):
            while len(delays) < PARTITIONS:
                delays += [now_s() - began_s for _ in await reader.read()]
        return delays

    for partition in range(PARTITIONS):
        reader.follow("wide", partition, 0)
    source.out_of_order[0] = earlier_gaps
    for _ in range(5):
        await delays_s()
    source.stalled.add(0)
    source.out_of_order[0] += gaps
    delays = await delays_s()
    await reader.close()

    assert delays[PARTITIONS // 2] < 0.15 < delays[-1]
    assert source.replaced == replaced


def distant_mirror(regions):
    mirror = ThinMirror(regions, "direct source")
    mirror.line.least_response_s = mirror.line.tcp_round_trip_s = 0.1
    return mirror


@pytest.mark.long
async def test_a_backlog_takes_more_connections_where_loss_limits_each(sessions):
    mirror = distant_mirror(sessions)
    mirror.line.connection_bytes_per_s = 500_000

    copy = await mirror.copy([16_000] * 3_000, FAST)

    assert copy.share * FAST > 4 * 500_000
    assert copy.quiet_s <= 3


@pytest.mark.long_except("250000-1000000000.0")
@pytest.mark.parametrize(("rate", "connection_rate"), [(2_000_000, math.inf), (250_000, FAST)])
async def test_a_backlog_keeps_two_connections_without_loss_or_on_a_thin_link(
    sessions, rate, connection_rate
):
    mirror = distant_mirror(sessions)
    mirror.line.connection_bytes_per_s = connection_rate

    await mirror.copy([16_000] * (rate // 1_000), rate)

    assert len(mirror.line.lanes) == SPREAD + 2
