"""Topics of any kind are copied between two real regions, by stock producers and consumers."""

import asyncio
import json
import os
import re
import sys
from typing import Any

import pytest
from click.testing import CliRunner
from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from dwcp.cli import main
from dwcp.client.http import get_json, post_json
from dwcp.demo.cluster import DemoCluster
from schemas.errors import NodeError
from tests.harness.waiting import pause_s, until

pytestmark = pytest.mark.timeout(240)

Record = tuple[bytes | None, bytes | None, int, Any]


def create(bootstrap: str, topic: str, partitions: int = 3, **settings: str) -> None:
    """Create a topic as any service would."""
    named = {name.replace("_", "."): value for name, value in settings.items()}
    admin = AdminClient({"bootstrap.servers": bootstrap})
    new = NewTopic(topic, partitions, replication_factor=1, config=named)
    admin.create_topics([new])[topic].result(30)


def produce(bootstrap: str, topic: str, numbers: range, **settings: Any) -> None:
    """Write numbered records, in a transaction if the settings name one."""
    named = {name.replace("_", "."): value for name, value in settings.items()}
    producer = Producer({"bootstrap.servers": bootstrap, "linger.ms": 5, **named})
    if "transactional_id" in settings:
        producer.init_transactions(30)
        producer.begin_transaction()
    for number in numbers:
        text = b"%d" % number
        producer.produce(topic, text * 20, text, number % 3, headers=[("n", text)])
    if "transactional_id" in settings:
        producer.commit_transaction(30)
    assert producer.flush(30) == 0


def consume(bootstrap: str, topic: str, partitions: int = 3) -> dict[int, list[Record]]:
    """Read all that is committed, by partition."""
    settings = {
        "bootstrap.servers": bootstrap,
        "group.id": "reader",
        "isolation.level": "read_committed",
        "enable.partition.eof": True,
        "enable.auto.commit": False,
    }
    consumer = Consumer(settings)
    consumer.assign([TopicPartition(topic, p, 0) for p in range(partitions)])
    found: dict[int, list[Record]] = {p: [] for p in range(partitions)}
    left = partitions
    while left:
        message = consumer.poll(30)
        assert message is not None, "Kafka is silent"
        if message.error():
            left -= 1
        else:
            partition = message.partition()
            assert partition is not None
            found[partition].append(
                (message.key(), message.value(), message.timestamp()[1], message.headers())
            )
    consumer.close()
    return found


async def until_copied(cluster: DemoCluster, topic: str) -> None:
    """Wait until the copy in `west` is the same as the topic in `east`."""
    await until_same(cluster.bootstraps["east"], topic, cluster.bootstraps["west"], f"east.{topic}")


async def until_same(source: str, topic: str, target: str, copy: str) -> None:
    """Wait until a topic's copy in another Kafka is the same as the topic is now."""
    records = await asyncio.to_thread(consume, source, topic)

    async def is_same() -> bool:
        admin = AdminClient({"bootstrap.servers": target})
        if copy not in (await asyncio.to_thread(admin.list_topics, timeout=10)).topics:
            return False
        return await asyncio.to_thread(consume, target, copy) == records

    await until(is_same, 60, f"the copy of {topic}")


async def row(cluster: DemoCluster, region: str, topic: str) -> dict[str, Any]:
    """Return what a region says of a topic."""
    rows = (await get_json(cluster.urls[region], "/mirror"))["topics"]
    found: dict[str, Any] = next(one for one in rows if one["topic"] == topic)
    return found


async def test_a_topic_is_copied_while_it_is_written(cluster: DemoCluster) -> None:
    east = cluster.bootstraps["east"]
    create(east, "orders")
    await asyncio.to_thread(produce, east, "orders", range(300))
    answer = await post_json(cluster.urls["west"], "/mirror", {"from": "east", "topic": "orders"})
    assert answer == {"from": "east", "to": "west", "topic": "orders", "target": "east.orders"}
    await until_copied(cluster, "orders")
    for compression in ("gzip", "snappy", "lz4", "zstd"):
        await asyncio.to_thread(produce, east, "orders", range(100), compression_type=compression)
    await asyncio.to_thread(produce, east, "orders", range(50), transactional_id="t")
    await until_copied(cluster, "orders")

    async def is_up() -> bool:
        found = await row(cluster, "west", "orders")
        return bool(found["state"] == "up" and found["lag_records"] == 0)

    await until(is_up, 30, "a copy without lag")
    found = await row(cluster, "west", "orders")
    assert (found["target"], found["records"]) == ("east.orders", 750)
    assert (await row(cluster, "east", "orders"))["to"] == "west"

    command = ["mirror", "verify", "orders", "--from", "east", "--to", "west", "--json"]
    command += ["--url", cluster.urls["west"], "--source-url", cluster.urls["east"]]
    verified = await asyncio.to_thread(CliRunner().invoke, main, command)
    sums = json.loads(verified.stdout)
    assert (sums["records"], sums["gone"], sums["different"]) == (750, 0, [])


async def test_patterns_pause_and_remove(cluster: DemoCluster) -> None:
    east, west = cluster.bootstraps["east"], cluster.urls["west"]
    await post_json(west, "/mirror", {"from": "east", "topic": "pay.*"})
    create(east, "pay.cards")
    create(east, "other")
    await asyncio.to_thread(produce, east, "pay.cards", range(30))
    await until_copied(cluster, "pay.cards")

    await post_json(west, "/mirror/pause", {"from": "east", "topic": "pay.*"})

    async def is_paused() -> bool:
        return bool((await row(cluster, "west", "pay.cards"))["state"] == "paused")

    await until(is_paused, 30, "the pause")
    await asyncio.to_thread(produce, east, "pay.cards", range(30, 60))
    await post_json(west, "/mirror/resume", {"from": "east", "topic": "pay.*"})
    await until_copied(cluster, "pay.cards")

    await post_json(west, "/mirror/remove", {"from": "east", "topic": "pay.*"})

    async def is_gone() -> bool:
        rows = (await get_json(west, "/mirror"))["topics"]
        return not any(one["topic"].startswith("pay.") for one in rows)

    await until(is_gone, 30, "the rule's end")
    with pytest.raises(NodeError, match="no such mirror"):
        await post_json(west, "/mirror/pause", {"from": "east", "topic": "pay.*"})


async def test_what_retention_deleted_uncopied_stops_one_partition_until_it_is_resumed(
    cluster: DemoCluster,
) -> None:
    east, west = cluster.bootstraps["east"], cluster.urls["west"]
    create(east, "visits")
    rule = {"from": "east", "topic": "visits"}
    await post_json(west, "/mirror", rule)
    await asyncio.to_thread(produce, east, "visits", range(30))
    await until_copied(cluster, "visits")
    await post_json(west, "/mirror/pause", rule)

    async def is_in(state: str) -> bool:
        return bool((await row(cluster, "west", "visits"))["state"] == state)

    await until(lambda: is_in("paused"), 30, "the pause")
    await asyncio.to_thread(produce, east, "visits", range(30, 60))
    admin = AdminClient({"bootstrap.servers": east})
    deleted = admin.delete_records([TopicPartition("visits", 0, 15)])
    await asyncio.to_thread(lambda: [one.result(30) for one in deleted.values()])
    await post_json(west, "/mirror/resume", rule)
    await until(lambda: is_in("stopped"), 60, "the stop")
    found = await row(cluster, "west", "visits")
    assert found["reason"].startswith(
        "RetentionOverrun: visits/0: it starts at offset 15, but 10 is"
    )

    async def have_others_caught_up() -> bool:
        partitions = (await row(cluster, "west", "visits"))["partitions"]
        return [one["state"] for one in partitions.values()] == ["stopped", "up", "up"]

    await until(have_others_caught_up, 30, "the other partitions")

    command = "mirror resume visits --from east --to west --at earliest --url"
    resuming = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "dwcp", *command.split(), west
    )
    assert await resuming.wait() == 0
    await until(lambda: is_in("up"), 60, "the copy to go on")
    copied = await asyncio.to_thread(consume, cluster.bootstraps["west"], "east.visits")
    keys = [int(key or b"") for key, *_ in copied[0]]
    assert keys == [*range(0, 30, 3), *range(45, 60, 3)]
    assert [len(copied[partition]) for partition in (1, 2)] == [20, 20]


async def test_a_rule_continues_after_an_overrun_and_a_purge_by_streams_is_none(
    cluster: DemoCluster,
) -> None:
    east, west = cluster.bootstraps["east"], cluster.urls["west"]
    clicks, purged = "my-app-clicks", "my-app-by-key-repartition"
    rule = {"from": "east", "topic": "my-app-*"}
    for topic in (clicks, purged):
        create(east, topic)
        await asyncio.to_thread(produce, east, topic, range(30))
    command = ["mirror", "add", "my-app-*", "--from", "east", "--to", "west", "--url", west]
    added = await asyncio.to_thread(CliRunner().invoke, main, [*command, "--on-overrun=continue"])
    assert added.exit_code == 0, added.output
    for topic in (clicks, purged):
        await until_copied(cluster, topic)

    async def are_paused() -> bool:
        rows = [await row(cluster, "west", topic) for topic in (clicks, purged)]
        return all(each["state"] == "paused" for each in rows)

    def purge() -> None:
        """Partition 1 loses only what was copied, and partition 2 all that it has."""
        admin = AdminClient({"bootstrap.servers": east})
        for topic in (clicks, purged):
            produce(east, topic, range(30, 60))
            starts = [TopicPartition(topic, *start) for start in enumerate((15, 10, 20))]
            group = ConsumerGroupTopicPartitions("my-app", starts)
            admin.alter_consumer_group_offsets([group])["my-app"].result(30)
            for deletion in admin.delete_records(starts).values():
                deletion.result(30)

    await post_json(west, "/mirror/pause", rule)
    await until(are_paused, 30, "the pause")
    await asyncio.to_thread(purge)
    await post_json(west, "/mirror/resume", rule)
    for topic, gaps in ((clicks, ["10 to 14", "10 to 19"]), (purged, [])):

        async def is_through(topic: str = topic) -> bool:
            partitions = (await row(cluster, "west", topic))["partitions"].values()
            return all((each["state"], each["offset"]) == ("up", 20) for each in partitions)

        await until(is_through, 60, f"{topic} to go on")
        copied = await asyncio.to_thread(consume, cluster.bootstraps["west"], f"east.{topic}")
        assert [len(copied[partition]) for partition in range(3)] == [15, 20, 10]
        warnings = (await row(cluster, "west", topic))["warnings"]
        assert sorted(re.findall(r"\d+ to \d+", " ".join(warnings))) == gaps
        assert len(warnings) == len(gaps)


async def test_large_batches_are_split_and_one_record_above_32_mib_is_left_out(
    cluster: DemoCluster,
) -> None:
    east, west = cluster.bootstraps["east"], cluster.bootstraps["west"]
    create(east, "scans", 1, max_message_bytes=str(40 << 20))
    create(west, "east.scans", 1, max_message_bytes="20000")
    producer = Producer({"bootstrap.servers": east, "message.max.bytes": 40 << 20})
    for size in (*[9_000] * 10, 33 << 20, 10):
        producer.produce("scans", os.urandom(size), headers=[("null", None)])
    assert await asyncio.to_thread(producer.flush, 30) == 0
    rule = {"from": "east", "topic": "scans"}
    await post_json(cluster.urls["west"], "/mirror", rule)

    async def is_stopped() -> bool:
        rows = (await get_json(cluster.urls["west"], "/mirror"))["topics"]
        return any("scans/0: the record at offset 10 has 34," in one["reason"] for one in rows)

    await until(is_stopped, 60, "the stop")
    await post_json(cluster.urls["west"], "/mirror/resume", rule | {"at": "next"})
    wanted = await asyncio.to_thread(consume, east, "scans", 1)
    del wanted[0][10]

    async def is_copied() -> bool:
        return await asyncio.to_thread(consume, west, "east.scans", 1) == wanted

    await until(is_copied, 60, "all other records")


async def test_a_killed_node_and_a_cut_link_lose_and_repeat_nothing(cluster: DemoCluster) -> None:
    east = cluster.bootstraps["east"]
    create(east, "logs")
    await post_json(cluster.urls["west"], "/mirror", {"from": "east", "topic": "logs"})

    async def write() -> None:
        for start in range(0, 3_000, 100):
            await asyncio.to_thread(produce, east, "logs", range(start, start + 100))

    writing = asyncio.ensure_future(write())
    for region in ("west", "east"):
        cluster.regions[region].kill_node()
        await cluster.regions[region].stop_node()  # lets go of what is left of it
        await cluster.regions[region].start_node()
        cluster.cut("east")
        await pause_s(0.5)
        cluster.heal("east")
    await writing
    await until_copied(cluster, "logs")
