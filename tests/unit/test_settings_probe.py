"""A node that cannot read its settings is not healthy."""

import asyncio

import pytest

from connectors.memory import MemoryCluster, MemoryLog
from dwcp.node.settings_probe import SettingsProbe
from streams import topics
from streams.settings_topic import SettingsView, save_setting
from tests.harness.statuses import health
from tests.harness.waiting import pause_s


@pytest.mark.parametrize(("offset", "within_s"), [(1, 20), (0, 320)])
async def test_damaged_settings_degrade_health_until_they_are_readable_again(offset, within_s):
    cluster = MemoryCluster(lambda: 0)
    log = MemoryLog(cluster)
    await log.create_topics(topics.topic_specs(topics.TopicSettings(1)))
    await save_setting(log, "peer/us", {})
    await save_setting(log, "peer/eu", {})
    probe = SettingsProbe(SettingsView(log))
    probing = asyncio.create_task(probe.run())
    await pause_s(20)
    assert health(probe.problems()) == {}
    cluster.corrupt(topics.SETTINGS, 0, offset)
    await pause_s(within_s)
    state, cause = health(probe.problems())["kafka"]
    assert state == "degraded"
    assert cause.startswith("CorruptBatch: dwcp.settings")
    cluster.recreate(topics.SETTINGS)
    await pause_s(20)
    assert health(probe.problems()) == {}
    probing.cancel()
