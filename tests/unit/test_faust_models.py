"""The models, the codec and the declarations of users' Faust apps."""

import contextlib
from types import SimpleNamespace
from unittest.mock import AsyncMock, patch

import pytest
from faust.exceptions import Skip, ValueDecodeError
from faust.serializers import codecs
from faust.types import TP

from connectors.encrypted_key_spaces import EncryptedKeySpaces
from connectors.kafka.consumer.progress import Progress
from connectors.memory import MemoryCluster, MemoryLog
from connectors.regions import claim_region
from connectors.timing import now_s
from dwcp.faust import App, Change, MergedEntity
from dwcp.faust.tables import drop_copies
from schemas.errors import ConfigError, InvalidChangeError
from schemas.partitioning import partition_of
from schemas.registry import HEADER_BYTES, encode_event
from schemas.state_records import changes_of
from schemas.written_changes import read_written
from streams import topics
from tests.harness.log_vectors import batch

ORDERS = TP("orders", 0)
FIELDS = {"entity_id": "vm-ü", "entity_type": "vm", "version": 7}
EVENT = encode_event("MergedEntity", FIELDS | {"document": '{"n":4,"__faust":{"ns":"x"}}'})
ENTITY = MergedEntity(**FIELDS, document={"n": 4, "__faust": {"ns": "x"}})


@pytest.fixture
async def app():
    app = App("test")
    app._kafka_log = MemoryLog(MemoryCluster(lambda: 0))
    await app._kafka_log.create_topics(topics.topic_specs(topics.TopicSettings()))
    return app


async def decoded(app, value, headers=(("dwcp.version", b"7"),)):
    message = SimpleNamespace(
        key="vm-ü".encode(), value=value, headers=headers, topic="t", partition=1, offset=5
    )
    return await app.merged_topic().decode(message, propagate=True)


@pytest.mark.parametrize("value", [EVENT, b"\0\0\0\0\x11" + EVENT[HEADER_BYTES:]])
async def test_a_merged_entity_is_read_in_either_framing(app, value):
    event = await decoded(app, value)

    assert (event.key, event.value) == ("vm-ü", ENTITY)


async def test_a_tombstone_has_its_version(app):
    assert (await decoded(app, None)).value == MergedEntity("vm-ü", "", None, 7)


async def test_a_tombstone_tells_why_and_is_stored_as_before(app):
    entity = (
        await decoded(app, None, [("dwcp.version", b"7"), ("dwcp.absence", b"unheard")])
    ).value
    older = (await decoded(app, None)).value

    assert (entity.absence, older.absence) == ("unheard", "")
    assert (entity, entity.dumps()) == (older, older.dumps())


@pytest.mark.parametrize("value", [None, b"", b"\0", b"{}", EVENT[:-1], batch(1, "1")])
async def test_a_foreign_record_is_named(app, value):
    with pytest.raises(ValueDecodeError, match="partition 1, offset 5"):
        await decoded(app, value, headers=())


async def test_a_table_is_keyed_like_merged_state_and_reads_its_changelog(app):
    table = app.entity_table("vms", partitions=4)
    changelog = table.changelog_topic
    key, _ = changelog.prepare_key("vm-ü", table.key_serializer)
    value, _ = changelog.prepare_value(ENTITY, table.value_serializer)

    event = await changelog.decode(
        SimpleNamespace(key=key, value=value, headers=()), propagate=True
    )

    assert key == app.router._get_serialized_key(table, "vm-ü") == "vm-ü".encode()
    assert (event.key, event.value) == ("vm-ü", ENTITY)


async def test_deleting_an_absent_entity_is_harmless(app):
    table = app.entity_table("vms", partitions=4)

    del table["vm"]

    assert not table


@pytest.mark.parametrize(
    ("value", "error", "rows", "is_skipped"),
    [
        (None, KeyError("vm-ü"), {}, True),
        (None, KeyError("vm-ü"), {"vm-ü": ENTITY}, False),
        (None, KeyError("rack"), {}, False),
        (None, OSError("vm-ü"), {}, False),
        (EVENT, KeyError("vm-ü"), {}, False),
    ],
)
async def test_only_a_repeated_removal_is_skipped(app, value, error, rows, is_skipped):
    app.entity_table("vms", partitions=4).data.update(rows)

    @app.agent(app.merged_topic())
    async def follow(_):
        pass

    with patch("faust.current_event", return_value=await decoded(app, value)):
        assert follow._is_removed_already(error) is is_skipped


def test_the_codec_reads_any_event():
    assert codecs.loads("dwcp", batch(1, "3"))["leader_term"] == 3


@pytest.mark.parametrize(
    "change",
    [
        Change("e", add={"/n": 1}),
        Change("e", "vm", document={"__faust": {"ns": "x"}, "n": 10**30}, ttl_s=5),
        Change("e", patch={"/a": None, "/b": {"c": [1]}}, remove=["/d"], insert={"/s": [1, [2]]}),
        Change("e", ttl_s=1.5),
        Change("e", delete=True),
    ],
)
def test_a_change_is_read_as_it_was_written(change):
    assert Change.loads(change.dumps()).asdict() == change.asdict()


ADD_JSON = b'{"entity": "e", "add": {"/n": 1}}'
ADD_AVRO = encode_event("StateChange", read_written(ADD_JSON, "") | {"key_space": ""})
ADD_DATA = ADD_AVRO[HEADER_BYTES:]
SCHEMA_ID = b"\0\0\0\0\x11"


async def through_codec(app, value, headers=(), topic=topics.STATE, **options):
    message = SimpleNamespace(
        key=b"e", value=value, headers=headers, topic=topic, partition=1, offset=5
    )
    source = app.topic(topic, **options or {"value_serializer": "dwcp"})
    return (await source.decode(message, propagate=True)).value


@pytest.mark.parametrize(
    ("value", "headers"),
    [
        (ADD_AVRO, ()),
        (ADD_JSON, ()),
        (ADD_JSON[:-1] + b', "document": null, "__faust": {"ns": "other.Model"}}', ()),
        (SCHEMA_ID + ADD_DATA, ()),
        (b"\1" + bytes(range(16)) + ADD_DATA, ()),
        (ADD_DATA, [("__value_schema_id", SCHEMA_ID)]),
    ],
)
async def test_the_codec_reads_every_form_of_a_change(app, value, headers):
    event = await through_codec(app, value, headers)
    change = await through_codec(app, value, headers, value_type=Change)

    assert event["deltas"] == [{"path": "/n", "operation": "add", "value": 1}]
    assert (event["entity_id"], change) == ("e", Change("e", add={"/n": 1}))


@pytest.mark.parametrize(
    ("value", "field", "content"),
    [
        (SCHEMA_ID + EVENT[HEADER_BYTES:], "entity_id", "vm-ü"),
        (b'{"name": "etl", "tasks": []}', "name", "etl"),
    ],
)
async def test_the_codec_reads_the_other_topics(app, value, field, content):
    assert (await through_codec(app, value, topic="other"))[field] == content


async def test_only_a_record_that_its_node_will_convert_is_left_out(app):
    evolved = SCHEMA_ID + ADD_DATA + b"\0"
    stream = app.topic(topics.STATE, value_serializer="dwcp").stream()
    app.flow_control.resume()

    for value in (evolved, ADD_JSON):
        await stream.channel.put(await through_codec(app, value))

    async with contextlib.aclosing(aiter(stream)) as events:
        assert (await anext(events))["entity_id"] == "e"
    for value, topic in [
        (evolved, "other"),
        (b'{"entity": 1}', topics.STATE),
        (b"x", topics.STATE),
    ]:
        with pytest.raises(ValueDecodeError, match="partition 1, offset 5"):
            await through_codec(app, value, topic=topic)


async def test_an_entity_that_was_sent_to_a_derived_topic_is_read(app):
    derived = app.merged_topic().derive_topic(topics=["copy"])

    for entity in (ENTITY, MergedEntity("vm-ü", "", None, 8)):
        value, _ = derived.prepare_value(entity, None)
        assert (await decoded(app, value)).value == entity


async def test_a_delete_that_was_forwarded_as_null_stops_no_agent(app):
    stream = app.merged_topic().derive_topic(topics=["t"]).stream().filter(lambda e: e.entity_id)
    app.flow_control.resume()

    for value in (b"null", EVENT):
        await stream.channel.put((await decoded(app, value)).value)

    async with contextlib.aclosing(aiter(stream)) as entities:
        assert await anext(entities) == ENTITY


@pytest.mark.parametrize(
    ("key", "version", "is_skipped"), [(b"", 6, True), (b"", 8, False), (b"rack-1", 6, False)]
)
async def test_a_delete_for_every_group_does_not_undo_a_later_put(app, key, version, is_skipped):
    stream = app.merged_topic().stream()

    def deliver(entity):
        stream.current_event = SimpleNamespace(value=entity, message=SimpleNamespace(key=key))
        stream.skip_outdated_delete(entity)

    deliver(ENTITY)
    with pytest.raises(Skip) if is_skipped else contextlib.nullcontext():
        deliver(MergedEntity("vm-ü", "", None, version))


@pytest.mark.parametrize(
    ("change", "operation"),
    [
        (Change("a", "vm", document={}), "put"),
        (Change("b", patch={"/x": None}, remove=["/y"], insert={"/s": [1]}), "patch"),
        (Change("ü", add={"/n": 2}), "patch"),
        (Change("d", delete=True), "delete"),
    ],
)
async def test_a_change_is_written_where_and_as_nodes_read_it(app, change, operation):
    await app.write(change)

    stored = await app._kafka_log.read(topics.STATE, partition_of(change.entity, 4), 0, 1)
    _, (read,) = changes_of(stored.records[0].value, "west")
    assert (read["entity_id"], read["operation"]) == (change.entity, operation)
    assert (read["origin_region"], read["hybrid_timestamp"]) == ("west", None)


@pytest.mark.parametrize(
    "change",
    [
        Change("a"),
        Change("a", delete="no"),
        Change("a", delete=1),
        Change("a", document={}, delete=""),
        Change("", delete=True),
        Change("a", document={}, delete=True),
        Change("a", add={"/n": 1}, delete=True),
        Change("a", add={"/n": "1"}),
        {"entity": "a", "document": {}},
    ],
)
async def test_an_invalid_change_is_not_written(app, change):
    with pytest.raises(InvalidChangeError):
        await app.write(change)


async def test_a_topic_has_one_exactly_once_function(app):
    app.exactly_once(app.topic("orders"))

    for topic in (app.topic("refunds", "orders"), app.topic(pattern="o.*")):
        with pytest.raises(ConfigError, match="each to one function"):
            app.exactly_once(topic)


@pytest.mark.parametrize(("merged_count", "kept"), [(4, {"derived"}), (12, {"derived", "vm-ü"})])
async def test_only_copies_that_come_again_are_dropped(app, merged_count, kept):
    table = app.entity_table("vms", partitions=4)
    table.data.update({"vm-ü": ENTITY, "derived": ENTITY})
    table.send_changelog = lambda *_, **__: None
    app.consumer = SimpleNamespace(topic_partitions={topics.MERGED: merged_count}.get)

    drop_copies(app, range(merged_count))

    assert set(table) == kept


@pytest.mark.parametrize(("partitions", "kept"), [(4, {"vm-ü"}), (None, set())])
async def test_entities_that_another_topic_may_have_brought_stay(app, partitions, kept):
    other = app.topic("archive", value_type=MergedEntity)
    app.topics.add(other)
    table = app.entity_table("vms", partitions=partitions)
    table.partitions = 4
    table.data["vm-ü"] = ENTITY
    table.send_changelog = lambda *_, **__: None
    app.consumer = SimpleNamespace(topic_partitions=lambda _: 4)

    drop_copies(app, range(4))

    assert set(table) == kept


@pytest.fixture
async def consumer(app):
    """It has read `ORDERS` from the group's offset 3, and the partition ends at 9."""
    consumer = app.consumer
    consumer._thread.thread_loop.close()  # it never runs
    consumer._progress, consumer._opened_in = {ORDERS: Progress(3)}, consumer.epoch
    consumer.assignment = lambda: {ORDERS}
    app.monitor.track_tp_end_offset(ORDERS, 9)
    return consumer


@pytest.mark.parametrize(("is_stored", "offsets"), [(False, (3, 9)), (True, (10, 10))])
async def test_the_monitor_shows_only_stored_commits(app, consumer, is_stored, offsets):
    consumer._committing = consumer._progress
    consumer._commit = AsyncMock(return_value=is_stored)
    app.producer = AsyncMock()

    await consumer._commit_offsets({ORDERS: 10})

    assert (app.monitor.tp_committed_offsets[ORDERS], app.monitor.tp_end_offsets[ORDERS]) == offsets


async def test_the_monitor_shows_no_lag_of_another_workers_partition(app, consumer):
    app.monitor.on_tp_commit({ORDERS: 3})
    consumer._on_partitions_assigned = AsyncMock()

    with patch.object(app.monitor, "track_tp_end_offset") as gauge:
        await consumer.on_partitions_assigned(set())

    gauge.assert_called_once_with(ORDERS, 3)
    assert app.monitor.tp_end_offsets == app.monitor.tp_committed_offsets == {}


async def test_clear_text_for_an_encrypted_key_space_is_refused(app):
    log, change = app._kafka_log, Change("patients/1", document={"name": "Ann"})
    await claim_region(log, "west")
    await EncryptedKeySpaces(log).record(["patients"])

    with pytest.raises(InvalidChangeError, match="would write clear text"):
        await app.write(change)
    with pytest.raises(InvalidChangeError, match="would write clear text"):
        await app.producer.send(topics.STATE, b"patients/1", change.dumps(), None, None, None)
    assert not any((await log.end_offsets(topics.STATE)).values())
    await app.write(Change("patients/1", delete=True))

    await EncryptedKeySpaces(log).record(["staff"])
    with patch("connectors.encrypted_key_spaces.now_s", return_value=now_s() + 3):
        await app.write(change)


async def test_an_app_writes_until_it_may_read_what_is_encrypted(app):
    log = app._kafka_log
    await claim_region(log, "west")
    await EncryptedKeySpaces(log).record(["patients"])
    log.list_topics = AsyncMock(return_value=[topics.STATE])

    await app.write(Change("patients/1", document={"name": "Ann"}))

    assert sum((await log.end_offsets(topics.STATE)).values()) == 1

    del log.list_topics  # the ACL is granted
    later = patch("connectors.encrypted_key_spaces.now_s", return_value=now_s() + 31)
    with later, pytest.raises(InvalidChangeError, match="would write clear text"):
        await app.write(Change("patients/1", document={"name": "Ann"}))
