"""An agent that expects one tombstone for each entity gets past a second."""

import contextlib

import pytest

from connectors.log import NewRecord, TopicSpec
from dwcp.faust.models import MergedSchema
from schemas.registry import encode_event
from tests.harness.faust_kafka import Kafka
from tests.harness.waiting import until


@pytest.fixture
async def kafka(kafka_broker, tmp_path, monkeypatch):
    """Its source stands for `dwcp.merged`, because the broker is shared."""
    async with contextlib.AsyncExitStack() as stack:
        kafka = Kafka(kafka_broker.bootstrap, tmp_path, stack)
        stack.push_async_callback(kafka.log.close)
        await kafka.log.create_topics([TopicSpec(kafka.source, 1)])
        monkeypatch.setattr("dwcp.faust.tables.MERGED", kafka.source)
        yield kafka


def host(name):
    fields = {"entity_id": name, "entity_type": "host", "document": "{}", "version": 1}
    return NewRecord(name.encode(), encode_event("MergedEntity", fields))


def tombstone(name, absence):
    return NewRecord(name.encode(), None, (("dwcp.version", b"2"), ("dwcp.absence", absence)))


@pytest.mark.parametrize("count", [1, 150], ids=["host", "fleet"])
async def test_agents_go_on_after_an_expiry(kafka, count):
    """The fleet is too large for Faust's own pace of restarts, which 0.4.0 has."""
    names = [f"host-{number}" for number in range(count)]
    tombstones = [tombstone(name, why) for why in (b"unheard", b"expired") for name in names]
    await kafka.log.append(kafka.source, 0, [*map(host, names), *tombstones, host("last")])
    app = kafka.app()
    deleted, popped = (app.entity_table(name, partitions=1) for name in ("deleted", "popped"))
    plain = {}

    def follow(name, table, remove):
        @app.agent(app.topic(kafka.source, schema=MergedSchema()), name=name)
        async def agent(entities):
            async for entity in entities:
                if entity.document is None:
                    remove(entity.entity_id)
                else:
                    table[entity.entity_id] = entity

    follow("deleted", deleted, deleted.__delitem__)
    follow("popped", popped, popped.pop)
    follow("plain", plain, plain.__delitem__)

    def is_done():
        return all(list(table) == ["last"] for table in (deleted, popped, plain))

    await app.start()
    await until(lambda: app.crashed or is_done(), 40, "the last host")

    assert not app.crashed
    await kafka.until_committed()
