"""State goes in and comes out through confluent-kafka's serializers and a real registry."""

import asyncio
import itertools
import json
import sys

import pytest
from confluent_kafka import Producer
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

from connectors.embedded.host import free_port
from dwcp.client.http import get_json
from schemas.registry import FOLDER
from streams import topics
from tests.harness.asking import eventually
from tests.harness.regions import running_regions
from tests.harness.schema_registry import schema_registry, unpack_registry
from tests.harness.servers import on_server_loop
from tests.harness.stock import StockKafka

PUBLISHED = (FOLDER / "history" / "StateChange.2.avsc").read_text()
SOURCE = {"name": "source", "type": ["null", "string"], "default": None}
EXTENDED = json.dumps((schema := json.loads(PUBLISHED)) | {"fields": [*schema["fields"], SOURCE]})
LATEST = {"auto.register.schemas": False, "use.latest.version": True}
ADD = {
    "change_id": "p/1",
    "entity_id": "e",
    "entity_type": "vm",
    "operation": "patch",
    "deltas": [{"path": "/n", "operation": "add", "value": 1}],
    "origin_region": "ams",
}


def client_of(registry):
    return SchemaRegistryClient({"url": registry.url})


def serialized(registry, schema, change=ADD, conf=None):
    with client_of(registry) as client:
        serializer = AvroSerializer(client, schema, conf=conf)
        return serializer(change, SerializationContext(topics.STATE, MessageField.VALUE))


def with_references(registry):
    """Return our unchanged file, whose types are in other files, which refer to further ones."""

    def schema_of(name, *references):
        return Schema((FOLDER / f"dwcp.{name}.avsc").read_text(), "AVRO", [*references])

    def registered(name, *references):
        with client_of(registry) as client:
            client.register_schema(name, schema_of(name, *references))
        return SchemaReference(f"dwcp.{name}", name, 1)

    delta = registered("FieldDelta", registered("JsonValue"))
    return schema_of("StateChange", delta, registered("OriginPosition"))


def produce(cluster, *records):
    """Write pairs of value and headers."""
    producer = Producer({"bootstrap.servers": cluster.bootstraps["ams"], "partitioner": "murmur2"})
    for value, headers in records:
        producer.produce(topics.STATE, value, b"e", headers=headers)
    assert producer.flush(30) == 0


async def until_merged(cluster, registry, count):
    """Read the last record as a new consumer does."""

    def last_value():
        partitions = StockKafka(cluster.bootstraps["ams"]).records(topics.MERGED).values()
        return [b"", *(record.value for record in itertools.chain(*partitions))][-1]

    async def is_merged():
        return b'{"n":%d}' % count in await asyncio.to_thread(last_value)

    await eventually(is_merged, f"the count {count}")
    with client_of(registry) as client:
        context = SerializationContext(topics.MERGED, MessageField.VALUE)
        assert AvroDeserializer(client)(last_value(), context)["entity_id"] == "e"


def node_config(registry):
    state = {
        "schema_registry": {"url": f"http://127.0.0.1:{free_port()},{registry.url}"},
    }
    return {"state": state | {"merged_framing": "confluent"}}


async def has_our_schemas(registry):
    subjects, path = await registry.ask("/subjects"), "/subjects/dwcp.state-value/versions"
    return "dwcp.state-value" in subjects and len(await registry.ask(path)) >= 4


async def test_framed_changes_come_out_as_framed_entities(tmp_path):
    async with schema_registry(unpack_registry(tmp_path / "registry")) as registry:
        with running_regions(tmp_path, ("ams",), node_config=node_config(registry)) as cluster:
            await eventually(lambda: has_our_schemas(registry), "our schemas")
            assert sorted(await registry.ask("/subjects")) == [
                "dwcp.merged-value",
                "dwcp.state-value",
            ]
            latest_version = serialized(registry, None, conf=LATEST)
            referring = serialized(registry, with_references(registry))
            native = registry.url.replace("ccompat/v6", "registry/v2")
            path = f"{native}/groups/default/artifacts/dwcp.state-value/meta"
            latest = await get_json(path, "")
            global_id, content_id = (latest[name].to_bytes(8) for name in ("globalId", "contentId"))
            union = json.dumps(
                [json.loads(EXTENDED), {"type": "record", "name": "Ping", "fields": []}]
            )
            data = referring[5:]
            records = [
                (serialized(registry, PUBLISHED), []),
                (serialized(registry, EXTENDED, ADD | {"source": "x"}), []),
                (serialized(registry, union), []),
                (latest_version, []),
                (referring, []),
                (data, [("__value_schema_id", referring[:5])]),
                (data, [("apicurio.value.globalId", global_id)]),
                (data, [("apicurio.value.contentId", content_id)]),
                (b"\0" + global_id + data, []),
            ]
            produce(cluster, (serialized(registry, '"string"', "no change"), []), *records)

            await until_merged(cluster, registry, len(records))
            status = await get_json(cluster.urls["ams"], "/status")

        assert status["deadletters"] == {"MalformedEvent": 1}


@pytest.mark.long("simulation/test_registry_faults.py")
async def test_a_registry_may_lose_its_data_and_a_file_may_stand_in_for_it(tmp_path):
    async with schema_registry(unpack_registry(tmp_path / "registry")) as registry:
        with running_regions(tmp_path, ("ams",), node_config=node_config(registry)) as cluster:
            await eventually(lambda: has_our_schemas(registry), "our schemas")
            with_cached_id = serialized(registry, EXTENDED)
            produce(cluster, (with_cached_id, []))
            await until_merged(cluster, registry, 1)

            await on_server_loop(registry.stop())
            await on_server_loop(registry.start())
            await registry.ask("/subjects/other/versions", {"schema": '"string"'})
            produce(cluster, (with_cached_id, []), (serialized(registry, PUBLISHED), []))

            await until_merged(cluster, registry, 3)
            assert (await get_json(cluster.urls["ams"], "/status"))["deadletters"] == {}

            in_glue_s_format = b"\3\0" + bytes(16) + with_cached_id[5:]
            produce(cluster, (in_glue_s_format, []), (with_cached_id, []))
            await until_merged(cluster, registry, 4)
            (path := tmp_path / "change.avsc").write_text(EXTENDED)
            replay = ["deadletter", "replay", "--reason", "UnknownSchema", "--schema", path]
            command = [sys.executable, "-m", "dwcp", *replay, "--url", cluster.urls["ams"]]
            assert await (await asyncio.create_subprocess_exec(*command)).wait() == 0
            await until_merged(cluster, registry, 5)
