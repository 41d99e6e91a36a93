"""One view of `dwcp.settings` serves its follower and all who catch up. In virtual time."""

import asyncio
from unittest.mock import patch

import pytest

from connectors.memory import MemoryLog
from schemas.errors import LogError, LogUnavailableError
from streams import topics
from streams.mirror.sharing.topic_order import TopicOrder
from streams.settings_topic import SettingsView, save_setting
from tests.harness.simulated.mirror_clusters import Cluster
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
