"""Every version of every negotiated request, judged by a real broker that has them all."""

import asyncio

import pytest

from connectors.batches.record_batch import read_records
from connectors.kafka.admin.access import Access
from connectors.kafka.broker_connection import Connection
from connectors.kafka.log import KafkaLog
from connectors.kafka.protocol.capabilities import Api
from connectors.log import EpochOffset
from connectors.topic_ids import NO_TOPIC_ID
from schemas.access_errors import UnsupportedApiError
from tests.harness.copying import copy, in_batches, source_records
from tests.harness.kafka import unique_topic
from tests.harness.stock import StockKafka

PARTITIONS = 9  # enough for a fetch session
VERSIONS = {
    Api.Produce: range(7, 9),
    Api.Fetch: range(5, 14),
    Api.ListOffsets: range(2, 6),
    Api.Metadata: range(4, 13),
    Api.OffsetFetch: range(2, 9),
    Api.FindCoordinator: range(1, 5),
    Api.DescribeGroups: range(4),
    Api.ListGroups: range(5),
    Api.OffsetForLeaderEpoch: range(2, 4),
    Api.DescribeConfigs: range(1, 3),
}


@pytest.fixture
def newest(monkeypatch):
    """The newest version that brokers seem to have of each API in it; None: none at all."""
    caps, look_up = {}, Connection._do_version_lookup

    async def look_up_less(connection):
        await look_up(connection)
        connection._versions = {
            key: (oldest, min(latest, caps.get(key, latest)))
            for key, (oldest, latest) in connection._versions.items()
            if caps.get(key, latest) is not None
        }

    monkeypatch.setattr(Connection, "_do_version_lookup", look_up_less)
    return caps


@pytest.fixture(scope="module")
def written(kafka_broker):
    """Two topics with an aborted and a committed record each, and two groups on the first."""
    stock, topics = StockKafka(kafka_broker.bootstrap), [unique_topic("a"), unique_topic("b")]
    for topic in topics:
        stock.create(topic, PARTITIONS, {"retention.ms": "86400001"})
        for value, commit in ((b"aborted", False), (topic.encode(), True)):
            with stock.transaction(topic, [(None, value)], commit=commit):
                pass
    for offset, group in enumerate(topics, 1):
        stock.commit(group, topics[0], offset, metadata="note")
    return topics


def log_of(broker):
    return KafkaLog({"bootstrap_servers": broker.bootstrap, "compression_type": None})


@pytest.mark.parametrize("step", range(max(map(len, VERSIONS.values()))))
async def test_all_versions_give_the_same_results(kafka_broker, written, newest, step):
    newest |= {api: versions[min(step, len(versions) - 1)] for api, versions in VERSIONS.items()}
    first = (written[0], 0)
    async with log_of(kafka_broker) as log:
        await log.require_access(
            [Access("topic", first[0], ("READ",)), Access("group", "g", ("READ",))]
        )
        (info,) = await log.describe_topics([first[0]])
        assert (info.partition_count, info.settings["retention.ms"]) == (PARTITIONS, "86400001")
        assert (info.topic_id == NO_TOPIC_ID) == (newest[Api.Metadata] < 10)

        reader, values = await log.open_batches(), {}
        for topic in written:
            for partition in range(PARTITIONS):
                reader.follow(topic, partition, 0)
        while len(values) < len(written):
            for result in await asyncio.wait_for(reader.read(), 60):
                assert result.error is None
                for batch in result.batches:
                    (values[result.topic],) = (record.value for record in read_records(batch))
        await reader.close()
        assert values == {topic: topic.encode() for topic in written}

        assert (await log.partition_offsets([first]))[first][:3] == (0, 4, 4)
        assert await log.check_positions({first: EpochOffset(4, 0)}) == {}
        assert (await log.check_positions({first: EpochOffset(5, 0)}))[first].diverged_at == 4

        async with log.consumer_groups() as groups:
            listed, commits = await groups.listed(), await groups.commits_of(written)
            assert await groups.denied(written) == set()
        assert [listed[group].has_members for group in written] == [False, False]
        assert [commits[group].commits for group in written] == [
            {first: (n, "note\0")}
            for n in (1, 2)  # librdkafka ends it so
        ]

        StockKafka(kafka_broker.bootstrap).create(target := unique_topic("copy"), 2)
        writer = await log.open_writer(target)
        await copy(writer, target, in_batches(source_records(10), 5))
        await writer.close()
        assert len(StockKafka(kafka_broker.bootstrap).values(target)) == 10


@pytest.mark.parametrize(
    ("api", "cap", "text"),
    [
        (Api.Metadata, 3, "has Metadata v0 to v3, and DWCP needs v4 to v12"),
        (Api.JoinGroup, None, "has no JoinGroup request"),
        (Api.DescribeAcls, None, "has no DescribeAcls request"),
    ],
)
async def test_what_is_missing_is_named(kafka_broker, newest, api, cap, text):
    newest[api] = cap
    async with log_of(kafka_broker) as log:
        with pytest.raises(UnsupportedApiError, match=text):
            await (log.topic_acls() if api is Api.DescribeAcls else log.require_access([]))
        assert log._cluster.connections.break_count == 0
