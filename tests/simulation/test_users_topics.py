"""Nodes and Faust apps look at a cluster before they create or alter a topic."""

import contextlib
from unittest.mock import AsyncMock

import pytest

from connectors.log import TopicSpec
from connectors.memory import MemoryCluster, MemoryLog
from connectors.regions import claim_region
from dwcp.cli.topics import _accept
from dwcp.config.region import parse_config
from dwcp.faust.tables import SIZE_LIMIT, widen_changelog
from dwcp.node.preparation import NODE_TOPICS, prepare_topics
from schemas.errors import ConfigError, LogUnavailableError
from streams import topics


@pytest.fixture
def log():
    return MemoryLog(MemoryCluster(lambda: 0))


async def test_a_node_creates_no_topic_in_the_kafka_of_another_region(log):
    specs = topics.topic_specs(topics.TopicSettings())
    await log.create_topics([spec for spec in specs if spec.name in NODE_TOPICS])
    await claim_region(log, "west")
    log.require_access = AsyncMock()
    config = parse_config({"region": "east", "state": {"replication_factor": 1}})

    with pytest.raises(ConfigError, match="belongs to region west"):
        await prepare_topics(config, log, [spec.name for spec in specs])

    assert set(await log.list_topics()) == set(NODE_TOPICS)


@pytest.mark.parametrize("is_described", [True, False])
async def test_the_size_limit_of_a_changelog_is_never_lowered(log, is_described, monkeypatch):
    settings = {SIZE_LIMIT: str(90 << 20)}
    await log.create_topics([TopicSpec("changelog", 1, 1, settings)])

    with monkeypatch.context() as patch:
        if not is_described:
            answer = {"changelog": LogUnavailableError("timed out")}
            patch.setattr(log, "inspect_topics", AsyncMock(return_value=answer))
        await widen_changelog(log, "changelog")

    (changelog,) = await log.describe_topics(["changelog"])
    assert changelog.settings == settings


async def test_topics_are_not_accepted_in_the_name_of_another_region(log, monkeypatch):
    await log.create_topics(topics.topic_specs(topics.TopicSettings()))
    await claim_region(log, "west")
    monkeypatch.setattr("connectors.kafka.log.KafkaLog", lambda _: contextlib.nullcontext(log))

    with pytest.raises(ConfigError, match="belongs to region west"):
        await _accept({}, "east", 0, {}, has_peers=True)

    assert not any((await log.end_offsets(topics.SNAPSHOTS)).values())
