"""One view of `dwcp.settings` serves its follower and all who catch up. In virtual time."""

import asyncio
from contextlib import aclosing
from unittest.mock import patch

import pytest

from connectors.memory import MemoryLog
from dwcp.node.settings_probe import INTERVAL_S
from schemas.errors import LogError, LogUnavailableError
from streams import topics
from streams.federation.peers import Peers
from streams.mirror.inspection.trim_notes import TrimNote, load_notes
from streams.mirror.sharing.topic_order import TopicOrder
from streams.settings_topic import SettingsView, save_setting
from tests.harness.simulated.mirror_clusters import Cluster
from tests.harness.simulated.nodes.seams import Timers
from tests.harness.simulated.nodes.world import World
from tests.harness.waiting import pause_s


class Viewed:
    """A cluster with a view; `told` has each value that a subscriber got."""

    def __init__(self):
        self.cluster = Cluster()
        self.log = MemoryLog(self.cluster)
        self.view = SettingsView(self.log)
        self.table, self.told = self.view.table("a/"), []
        self.view.subscribe("a/", lambda _, value: self.told.append(value))


@pytest.fixture
async def followed():
    viewed = Viewed()
    following = asyncio.create_task(viewed.view.follow())
    await pause_s(1)
    yield viewed
    following.cancel()
    await asyncio.wait([following])


async def test_a_setting_is_told_once_whoever_reads_it(followed):
    for number in range(3):
        await followed.view.save({"a/x": number, "b/x": "of nobody"})
        assert followed.table == {"x": number}
    await pause_s(1)
    assert followed.told == [0, 1, 2]


async def test_an_unreadable_topic_is_an_error_and_nothing_of_it_is_told():
    viewed = Viewed()
    for number in range(2):
        await save_setting(viewed.log, "a/x", number)
    viewed.cluster.corrupt(topics.SETTINGS, 0, 1)
    with pytest.raises(LogError):
        await viewed.view.catch_up()
    assert (viewed.told, viewed.view.is_loaded) == ([], False)


async def test_an_old_end_brings_back_no_old_value(followed):
    await followed.view.save({"a/x": 1, "a/y": 1})
    with (
        patch.object(followed.log, "end_offsets", return_value={0: 0}),
        pytest.raises(LogUnavailableError, match="ends before"),
    ):
        await followed.view.catch_up()
    assert followed.table == {"x": 1, "y": 1}


async def test_without_a_follower_lost_settings_are_forgotten_at_the_next_read():
    viewed = Viewed()
    await viewed.view.save({"a/x": 1, "a/y": 1})
    viewed.cluster.cut_end(topics.SETTINGS, 0, 1)
    await viewed.view.catch_up()
    assert viewed.table == {"x": 1}


async def test_a_lost_topic_number_is_noticed_although_the_log_has_grown_again(followed):
    order = TopicOrder(followed.view)
    await order.register("east", {"t": 1})
    await pause_s(1)
    followed.cluster.cut_end(topics.SETTINGS, 0, 0)
    await TopicOrder(SettingsView(followed.log)).register("east", {"u": 2})
    await pause_s(3)
    with pytest.raises(LogUnavailableError, match="restart one node"):
        await order.register("east", {"t": 1, "u": 2})
    assert order.first_numbers == {("east", "t"): 0}


async def test_a_late_subscriber_is_told_all_in_order_and_the_others_nothing_twice(followed):
    await followed.view.save({"a/x": 0})
    late, fetch = [], followed.view._fetch

    async def overtaken_fetch(offset, end):
        ranges = await fetch(offset, end)
        if offset == 0:
            await save_setting(followed.log, "a/x", 1)
            await pause_s(1)
        return ranges

    followed.view.subscribe("a/", lambda _, value: late.append(value))
    with patch.object(followed.view, "_fetch", overtaken_fetch):
        await followed.view.load()
    assert late == [0, 1]
    await followed.view.save({"a/x": 2})
    assert late == followed.told == [0, 1, 2]


async def test_a_table_keeps_nothing_of_a_deleted_setting(followed):
    await followed.view.save({"a/x": 1, "a/y": None})
    await followed.view.delete(["a/x", "a/never-stored"])
    assert followed.table == {"y": None}


async def test_damage_to_what_was_read_holds_up_no_later_call(followed):
    await followed.view.save({"trimmed/t/id/3": True})
    await followed.view.save({"a/x": 1})
    await pause_s(1)
    followed.cluster.corrupt(topics.SETTINGS, 0, 0)
    assert await load_notes(followed.view) == {TrimNote("t", "id", 3)}
    await followed.view.save({"a/x": 2})
    assert followed.table == {"x": 2}


async def test_a_setting_that_one_subscriber_cannot_read_holds_up_no_other(followed):
    followed.view.subscribe("peer/", Peers("east", {}).learn)
    await followed.view.load()
    await followed.view.save({"a/x": 1, "peer/west": {}, "a/y": 2})
    await save_setting(followed.log, "a/x", 3)
    await pause_s(1)
    assert followed.told == [1, 2, 3]


class CountingLog(MemoryLog):
    """Counts the readers of `dwcp.settings`: those that are open, and those that began at 0."""

    open_count = whole_count = 0

    async def tail(self, topic, positions, **options):
        is_counted = topic == topics.SETTINGS
        self.open_count += is_counted
        self.whole_count += is_counted and positions[0] == 0
        try:
            async with aclosing(super().tail(topic, positions, **options)) as tail:
                async for ranges in tail:
                    yield ranges
        finally:
            self.open_count -= is_counted


@pytest.mark.long
async def test_a_node_with_all_modules_follows_its_settings_once_and_no_call_rereads_them():
    async with World(["east", "west"], rare=Timers.ALL) as world:
        east, logs = world["east"], []
        east.make_log = lambda cluster: logs.append(CountingLog(cluster)) or logs[-1]
        await world.start()

        async def trim_a_log(index):
            entries = [{"term": 1, "index": index}]
            body = {"entries": entries, "failover": True, "wait": "all"}
            assert (await east.node.post("/logs/raft", body))[0] == 200
            url = f"{east.urls[0]}/logs/raft/snapshot?index={index}&term=1&trim=true"
            async with world.http.put(url, data=b"state") as response:
                assert (await response.json())["trim_error"] == ""

        await trim_a_log(1)
        at_first = sum(log.whole_count for log in logs)
        await trim_a_log(2)
        await pause_s(2 * INTERVAL_S)
        assert sum(log.open_count for log in logs) == 1
        assert sum(log.whole_count for log in logs) == at_first <= 4
