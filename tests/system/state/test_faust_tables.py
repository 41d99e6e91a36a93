"""An entity table gets every entity, or its worker ends without committing the missing ones."""

import asyncio
import contextlib

import pytest

from connectors.log import TopicSpec
from tests.harness.faust_kafka import Kafka
from tests.harness.waiting import until

PARTITION_COUNT = 3


@pytest.fixture
async def kafka(kafka_broker, tmp_path, monkeypatch):
    """Its source stands for `dwcp.merged`, because the broker is shared."""
    async with contextlib.AsyncExitStack() as stack:
        kafka = Kafka(kafka_broker.bootstrap, tmp_path, stack)
        stack.push_async_callback(kafka.log.close)
        await kafka.log.create_topics([TopicSpec(kafka.source, PARTITION_COUNT)])
        monkeypatch.setattr("dwcp.faust.tables.MERGED", kafka.source)
        yield kafka


def changelog_of(kafka, table):
    return f"{kafka.group}-{table}-changelog"


def fill(app, topic, name, **options):
    table = app.entity_table(name, value_type=None, **options)

    @app.agent(app.topic(topic), name=name)
    async def follow(stream):
        async for number in stream:
            table[str(number)] = number

    return table


async def crash_of(app):
    await app.start()
    await until(lambda: app.crashed, 20, "the end")
    await app.stop()
    return str(app.crash_reason)


async def test_tables_that_fit_their_topics_are_filled(kafka):
    kafka.stock.create(changelog_of(kafka, "grown"), PARTITION_COUNT)
    kafka.stock.create(kafka.target, 1)
    kafka.stock.write(kafka.target, [b"1", b"2"])
    await kafka.feed(b"1", b"another producer's", b"2")
    app = kafka.app()
    tables = [
        fill(app, kafka.source, "found"),
        fill(app, kafka.source, "grown", partitions=2),
        fill(app, kafka.target, "of-another-topic", partitions=1),
    ]

    await app.start()
    await until(lambda: all(len(table) == 2 for table in tables), 20, "the rows")
    await kafka.until_committed()

    assert [table.partitions for table in tables] == [PARTITION_COUNT, PARTITION_COUNT, 1]


async def test_a_wrong_count_creates_no_changelog_and_commits_nothing(kafka):
    await kafka.feed(b"1")
    app = kafka.app()
    fill(app, kafka.source, "rows", partitions=2)

    assert "leave out `partitions`" in await crash_of(app)
    assert changelog_of(kafka, "rows") not in kafka.stock.topics()
    assert not kafka.stock.committed(kafka.group, kafka.source)


async def test_a_wrong_changelog_is_left_as_it_is(kafka):
    changelog = changelog_of(kafka, "rows")
    kafka.stock.create(changelog, 2)
    await kafka.feed(b"1")
    app = kafka.app()
    fill(app, kafka.source, "rows", partitions=PARTITION_COUNT)

    assert f"delete {changelog}" in await crash_of(app)
    assert kafka.stock.partition_count(changelog) == 2
    assert not kafka.stock.committed(kafka.group, kafka.source)


async def test_a_table_waits_for_its_topic_and_stops_at_one_of_another_size(kafka):
    kafka.stock.delete(kafka.source)
    app = kafka.app()
    table = fill(app, kafka.source, "rows")
    starting = asyncio.create_task(app.start())
    await until(lambda: table.started, 20, "the table")
    kafka.stock.create(kafka.source, 2)
    await starting
    assert table.partitions == 2

    kafka.recreate([1])
    await until(lambda: app.crashed, 20, "the end")

    assert f"{kafka.source} has 1" in str(app.crash_reason)
    assert not kafka.stock.committed(kafka.group, kafka.source)


async def test_the_event_at_which_an_agent_raises_is_not_committed(kafka):
    await kafka.feed(b"1", b"0", b"2")
    app = kafka.app()
    table = app.entity_table("rows", partitions=PARTITION_COUNT, value_type=None)

    def has_committed_an_event():
        """Offset 0 may be committed before the first event arrives."""
        commits = kafka.stock.committed(kafka.group, kafka.source)
        return 0 in commits and commits[0].offset > 0

    @app.agent(app.topic(kafka.source))
    async def follow(stream):
        try:
            async for number in stream:
                table[str(number)] = 1 / number
        finally:  # a clean-up that outlasts the next commit
            await until(has_committed_an_event, 20, "a commit")
            await app.commit(None)

    assert "division by zero" in await crash_of(app)
    assert kafka.stock.committed(kafka.group, kafka.source)[0].offset == 1
