"""What belongs to a topic follows it: ACLs, and schemas between two real Schema Registries."""

import asyncio
import contextlib
import io
import json
import struct
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import fastavro
import pytest
from click.testing import CliRunner
from confluent_kafka import Producer
from confluent_kafka.admin import (
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ResourcePatternType,
    ResourceType,
)

from connectors.embedded.broker import KafkaBroker
from connectors.embedded.host import free_port
from connectors.kafka.log import KafkaLog
from connectors.log import TopicAcl
from dwcp.cli import main
from dwcp.client.http import post_json
from dwcp.demo.cluster import ClusterSettings, DemoCluster
from tests.harness.faults.signals import paused
from tests.harness.schema_registry import SchemaRegistry, schema_registry, unpack_registry
from tests.harness.waiting import until
from tests.system.mirror.test_mirror import consume, create, produce, row, until_copied

pytestmark = pytest.mark.timeout(300)

AUTHORIZER: Final = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
}
ADDRESS: Final = {
    "type": "record",
    "name": "Address",
    "fields": [{"name": "street", "type": "string"}],
}

Regions = tuple[DemoCluster, SchemaRegistry, SchemaRegistry]


@pytest.fixture(scope="module")
async def regions(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Regions]:
    """Run `east` and `west`, each with a Schema Registry and a Kafka with an authorizer."""
    folder: Path = tmp_path_factory.mktemp("follows")
    jar = unpack_registry(folder / "registry")
    settings = ClusterSettings(("east", "west"), folder, delay_ms=2.0)
    cluster = DemoCluster(settings)
    async with contextlib.AsyncExitStack() as stack:
        starting = (stack.enter_async_context(schema_registry(jar)) for _ in range(2))
        registries = await asyncio.gather(*starting)
        for region, registry in zip(cluster.regions.values(), registries, strict=True):
            mirror = {"schema_registry": {"url": registry.url}}
            region._settings = replace(settings, node_config={"mirror": mirror})
            region.broker = KafkaBroker(
                region.folder / "kafka", port=free_port(), settings=AUTHORIZER
            )
        stack.push_async_callback(cluster.stop)
        await cluster.start()
        yield cluster, registries[0], registries[1]


def users(bootstrap: str, topic: str) -> dict[str, str]:
    """Return who has which right on a topic."""
    any_one = (None, None, AclOperation.ANY, AclPermissionType.ANY)
    what = AclBindingFilter(ResourceType.TOPIC, topic, ResourcePatternType.LITERAL, *any_one)
    admin = AdminClient({"bootstrap.servers": bootstrap})
    found = admin.describe_acls(what).result(30)
    return {one.principal.removeprefix("User:"): one.operation.name for one in found}


async def test_who_may_read_a_topic_may_read_its_copy(regions: Regions) -> None:
    cluster, *_ = regions
    east, west = (KafkaLog({"bootstrap_servers": one}) for one in cluster.bootstraps.values())
    create(cluster.bootstraps["east"], "visits")
    alice = TopicAcl("visits", is_prefix=False, principal="User:alice", host="*", operation="READ")
    bob = TopicAcl("vis", is_prefix=True, principal="User:bob", host="*", operation="ALL")
    by_hand = alice._replace(topic="east.visits", principal="User:by-hand")
    await east.change_topic_acls([alice, bob], [])
    await west.change_topic_acls([by_hand], [])
    rule = {"from": "east", "topic": "vis*", "follow_acls": True}
    await post_json(cluster.urls["west"], "/mirror", rule)

    async def has(**wanted: str) -> bool:
        found = await asyncio.to_thread(users, cluster.bootstraps["west"], "east.visits")
        return found == {"by-hand": "READ", **wanted}

    await until(lambda: has(alice="READ", bob="READ"), 60, "the ACLs")
    await east.change_topic_acls([], [alice])
    await until(lambda: has(bob="READ"), 60, "the end of a right")
    await asyncio.gather(east.close(), west.close())
    await asyncio.to_thread(produce, cluster.bootstraps["east"], "visits", range(30))
    await until_copied(cluster, "visits")


async def register(registry: SchemaRegistry, topic: str, *fields: str) -> int:
    """Register what a producer would, in a schema that refers to another one."""
    address = {"schema": json.dumps(ADDRESS)}
    await registry.ask("/subjects/address/versions", address)
    known = [{"name": name, "type": "string"} for name in fields]
    order = {
        "type": "record",
        "name": "Order",
        "fields": [{"name": "to", "type": "Address"}, *known],
    }
    reference = {"name": "Address", "subject": "address", "version": 1}
    body = {"schema": json.dumps(order), "references": [reference]}
    return int((await registry.ask(f"/subjects/{topic}-value/versions", body))["id"])


async def written(registry: SchemaRegistry, number: int) -> Any:
    """Return a schema as a reader finds it by the id in a record."""
    found = await registry.ask(f"/schemas/ids/{number}")
    known: dict[str, Any] = {}
    for one in found["references"]:
        named = await registry.ask(f"/subjects/{one['subject']}/versions/{one['version']}")
        fastavro.parse_schema(json.loads(named["schema"]), named_schemas=known)
    return fastavro.parse_schema(json.loads(found["schema"]), named_schemas=known)


async def send(
    bootstrap: str, registry: SchemaRegistry, number: int, orders: list[Any], codec: str
) -> None:
    """Write orders as Confluent's serializer does; keys are numbers that look like ids."""
    schema = await written(registry, number)
    producer = Producer({"bootstrap.servers": bootstrap, "compression.type": codec})
    for count, order in enumerate(orders):
        out = io.BytesIO()
        fastavro.schemaless_writer(out, schema, order)
        key, value = struct.pack(">q", number << 24), struct.pack(">xi", number) + out.getvalue()
        producer.produce("orders", value, key, 0, headers=[("n", b"%d" % count)])
    assert await asyncio.to_thread(producer.flush, 30) == 0


async def read(bootstrap: str, registry: SchemaRegistry, topic: str) -> list[Any]:
    """Return key, order, time and headers of all records, by the registry beside their Kafka."""
    found, schemas = [], dict[int, Any]()
    for key, value, *rest in (await asyncio.to_thread(consume, bootstrap, topic, 1))[0]:
        assert value is not None
        number = struct.unpack_from(">xi", value)[0]
        schema = schemas[number] = schemas.get(number) or await written(registry, number)
        found.append((key, fastavro.schemaless_reader(io.BytesIO(value[5:]), schema, None), *rest))
    return found


def orders(*fields: str) -> list[Any]:
    return [
        {"to": {"street": f"Street {number}"}, **dict.fromkeys(fields, f"{number}")}
        for number in range(50)
    ]


async def test_records_are_read_with_the_registry_of_their_region(regions: Regions) -> None:
    cluster, here, there = regions
    east, west = cluster.bootstraps["east"], cluster.bootstraps["west"]
    for number in range(5):  # ids are others there
        schema = {"type": "enum", "name": f"Other{number}", "symbols": ["A"]}
        await there.ask(f"/subjects/other{number}/versions", {"schema": json.dumps(schema)})
    create(east, "orders", 1)
    create(east, "plain")
    first = await register(here, "orders", "item")
    for codec in ("none", "gzip", "snappy", "lz4", "zstd"):
        await send(east, here, first, orders("item"), codec)
    for topic, has_ids in (("orders", True), ("plain", False)):
        rule = {"from": "east", "topic": topic, "schema_ids": has_ids}
        await post_json(cluster.urls["west"], "/mirror", rule)

    async def until_there(count: int) -> None:
        async def are_there() -> bool:
            return bool((await row(cluster, "west", "orders"))["records"] == count)

        await until(are_there, 60, f"{count} records in the copy")

    await until_there(250)
    assert await read(west, there, "east.orders") == await read(east, here, "orders")
    subjects = await there.ask("/subjects")
    assert {"east.orders-value", "east.address"} <= {*subjects}
    assert "east.orders-key" not in subjects

    second = await register(here, "orders", "item", "colour")
    with paused(there.pid):  # known schemas are still copied, other topics, too
        await send(east, here, first, orders("item"), "none")
        await until_there(300)
        await send(east, here, second, orders("item", "colour"), "zstd")

        async def is_waiting() -> bool:
            return bool((await row(cluster, "west", "orders"))["state"] == "waiting")

        await until(is_waiting, 60, "the copy to wait")
        assert (await row(cluster, "west", "orders"))["reason"].startswith("SchemaRegistry: http:")
        await asyncio.to_thread(produce, east, "plain", range(30))
        await until_copied(cluster, "plain")
    await until_there(350)
    assert (await row(cluster, "west", "orders"))["state"] == "up"
    assert await read(west, there, "east.orders") == await read(east, here, "orders")

    command = ["mirror", "verify", "orders", "--from", "east", "--to", "west", "--json"]
    command += ["--url", cluster.urls["west"], "--source-url", cluster.urls["east"]]
    verified = json.loads((await asyncio.to_thread(CliRunner().invoke, main, command)).stdout)
    assert (verified["records"], verified["different"]) == (350, [])
