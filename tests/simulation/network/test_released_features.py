"""Today's nodes continue a table, an erasure, a failover and the rerouting that a release began."""

import json
from collections import defaultdict

import pytest

from connectors.memory import MemoryCluster
from streams import topics
from streams.state.tables.declarations import Envelope
from tests.harness.erasures import finished
from tests.harness.memory_region import wall_ms
from tests.harness.releases import EIGHTH, NINTH
from tests.harness.simulated import region_loss, tables
from tests.harness.simulated.nodes.world import Timers, World
from tests.harness.simulated.tables import DAY_MS, HOUR_MS
from tests.harness.upgrade.record import (
    EVENT_TIME,
    MISPLACED_STATE,
    TABLE_SCHEMA,
    configure_federation,
)
from tests.harness.upgrade.recorded import RECORDINGS, load_cluster
from tests.harness.waiting import pause_s
from tests.harness.web_node import one_region, web_world

ROWS = {"old": {"n": 1}, "recent": {"n": 3}}


@pytest.fixture(params=[EIGHTH, NINTH])
def release(request):
    return request.param


@pytest.fixture
async def sites(release):
    """`east` wrote `old` 30 days ago, `deleted` an hour ago, and `erased`, which it has erased.

    `west` has deleted `deleted`, and written `recent` in its partition 1. Values are Avro.
    """
    async with tables.sites("east", "west") as (east, west):
        for site in (east, west):
            name = f"table-{site.region.name}"
            await load_cluster(site.cluster, release, name)
            site.is_joinable = False  # its output keeps its layout
            stored = json.loads((RECORDINGS / release / f"{name}-registry.json").read_text())
            site.registry.schemas = stored["schemas"]
            site.registry.subjects = defaultdict(list, stored["subjects"])
        yield east, west


async def test_its_table_keeps_its_offsets_stamps_and_output(sites):
    east, west = sites
    published_count = len(west.records())
    await east.region.world.start()

    west.produce("old", {"n": 4}, age_ms=60 * DAY_MS, schema=TABLE_SCHEMA)
    east.produce("deleted", {"n": 5}, age_ms=HOUR_MS, schema=TABLE_SCHEMA)
    west.produce("recent", {"n": 6}, age_ms=DAY_MS, partition=1, schema=TABLE_SCHEMA)

    for site in sites:
        await site.shows(ROWS | {"recent": {"n": 6}})
    assert len(west.records()) == published_count + 1
    changes = (record.value or b"" for record in east.records(topics.STATE))
    assert sum(change.count(b"orders/old") for change in changes) == 1


async def test_its_erased_row_stays_away_when_the_input_is_read_again(sites):
    east, _ = sites
    await east.add(envelope=Envelope.DEBEZIUM)
    await east.region.world.start()
    await pause_s(3)

    await east.add()
    east.produce("new", {"n": 6}, schema=TABLE_SCHEMA)

    await east.shows(ROWS | {"new": {"n": 6}})
    assert b"erased" not in {letter["key"] for letter in (await east.letters()).values()}


async def test_its_notice_of_a_dead_letter_warns_while_the_writing_region_is_away():
    """`east` has loaded the row `readable`, and made a dead letter of another."""
    async with tables.sites("east", "west") as (east, west):
        for site in (east, west):
            await load_cluster(site.cluster, NINTH, f"letter-{site.region.name}")
            site.is_joinable = False
        await west.region.start()
        await pause_s(10)
        assert any("east has dead letters" in trouble for trouble in west.troubles())

        await east.region.start()
        await pause_s(10)

        assert east.status()[0]["open_letters"] == 1
        assert east.rows() == west.rows() == {"readable": {"n": 1}}


async def test_its_erasure_reaches_the_region_that_was_away_and_spares_later_writes(release):
    """`eu` erased `secrets/ann` while `us` was stopped, and then wrote `secrets/ann/new`."""
    async with web_world(["eu", "us"], Timers.BESIDE_STATE) as world:
        configure_federation(world)
        eu, us = world
        for region in world:
            await load_cluster(region.cluster, release, f"erasure-{region.name}")
        await world.start("us")
        assert await us.document("secrets/ann") is not None
        assert (await (await us.elected()).read("/kv/secrets/ann"))["value"] == 1

        await world.start("eu")
        await finished([eu, us])

        assert [await region.document("secrets/ann") for region in world] == [None, None]
        assert (await us.node.get("/kv/secrets/ann"))[1].get("value") is None
        for entity in ("secrets/bob", "secrets/ann/new"):
            assert await us.document(entity) is not None
        assert await eu.document("secrets/bob") == {"pin": 1}
        assert await eu.document("secrets/ann/new") == {"pin": 2}


async def test_its_failover_is_brought_home(release, tmp_path, monkeypatch):
    """`a` was lost with a record and `jobs/late` stranded. `b` took over, and went on writing."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    rare = Timers.FAUST | Timers.STREAMS
    async with World("ab", settings=region_loss.SETTINGS, rare=rare) as world:
        for region in world:
            await load_cluster(region.cluster, release, f"failover-{region.name}")
        loss = region_loss.RegionLoss(world)
        a, b = world
        await world.start()
        loss.kafka[b].commit("billing", "orders", b.cluster.offsets("orders")[0][1])
        await pause_s(20)

        nodes = f"--url {a.node.url} --source-url {b.node.url}"
        await loss.run(f"{region_loss.FAILBACK} {nodes} --stranded replay")

        unchanged = {f"jobs/{name}": 1 for name in ("kept", "both", "done", "stale")}
        assert await loss.held_keys(a) == unchanged | {"jobs/next": 9, "jobs/late": 1}
        assert await loss.held_keys(b) == {"own/x": 1}
        assert loss.unread(b, "nobody", "orders") == "read unread away stranded"
        assert loss.unread(a, "billing", "orders") == "stranded"
        assert await loss.held_entries(a) == [b"first", b"away"]
        assert await loss.origins(a) == {"scheduler": "a", "own": "b"}


async def test_its_misplaced_changes_count_once_and_its_event_time_holds(release):
    """A wrong and an added partition each got 1 before the snapshots, 10 after, and 100 unread."""
    cluster = MemoryCluster(wall_ms)
    await load_cluster(cluster, release, "misplaced")
    async with one_region(
        "eu-west", cluster, rare=Timers.BESIDE_STATE, state=MISPLACED_STATE
    ) as region:
        earlier = EVENT_TIME.replace("23:59", "23:58")
        later = EVENT_TIME.replace(":00Z", ":01Z")
        await region.node.write({"entity": "timed", "document": {"n": 0}, "event_time": earlier})
        assert await region.document("timed") == {"n": 1}
        await region.node.write({"entity": "timed", "document": {"n": 2}, "event_time": later})
        await pause_s(20)

        assert await region.document("timed") == {"n": 2}
        assert await region.document("e") == {"n": 222}
        assert region.count(topics.DEADLETTER) == 0
