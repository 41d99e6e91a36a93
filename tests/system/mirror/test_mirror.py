"""Topics of any kind are copied between two real regions, by stock producers and consumers."""

import itertools
import os
import re
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest
from click.testing import CliRunner
from confluent_kafka import Producer

from dwcp.cli import main
from tests.harness.kafka import unique_topic
from tests.harness.mirror_regions import (
    RefusedError,
    RegionPair,
    until_copied,
    until_state,
    until_status,
)
from tests.harness.polling import eventually
from tests.harness.servers import call
from tests.harness.waiting import pause_s

pytestmark = pytest.mark.timeout(400)


@pytest.fixture
def regions(cluster):
    return RegionPair(cluster)


@pytest.fixture
def kafka(regions):
    return regions.source.kafka


def dwcp_mirror(regions, *words):
    place = ["--from", "east", "--to", "west", "--url", regions.target.urls[0]]
    result = CliRunner().invoke(main, ["mirror", *words, *place])
    assert result.exit_code == 0, result.output
    return result.stdout


def test_patterns_pause_and_remove(regions, kafka):
    kafka.create(unique_topic("other"))
    regions.mirror("add", "pay.*")
    kafka.create("pay.cards", 3)
    kafka.write_numbered("pay.cards", range(30))
    until_copied(regions, "pay.cards")

    regions.mirror("pause", "pay.*")
    until_state(regions, "pay.cards", "paused")
    kafka.write_numbered("pay.cards", range(30, 60))
    regions.mirror("resume", "pay.*")
    until_copied(regions, "pay.cards")

    regions.mirror("remove", "pay.*")

    def is_gone():
        rows = regions.target.ask("/mirror")["topics"]
        return not any(row["topic"].startswith("pay.") for row in rows)

    eventually(is_gone, "the rule's end")
    with pytest.raises(RefusedError, match="no such mirror"):
        regions.mirror("pause", "pay.*")


def test_what_retention_deleted_uncopied_stops_one_partition_until_it_is_resumed(regions, kafka):
    kafka.create(topic := unique_topic("visits"), 3)
    regions.mirror("add", topic)
    kafka.write_numbered(topic, range(30))
    until_copied(regions, topic)
    regions.mirror("pause", topic)
    until_state(regions, topic, "paused")
    kafka.write_numbered(topic, range(30, 60))
    kafka.trim(topic, 15)
    regions.mirror("resume", topic)
    reason = until_state(regions, topic, "stopped")["reason"]
    assert reason.startswith(f"RetentionOverrun: {topic}/0: it starts at offset 15, but 10 is")

    def have_others_caught_up(row):
        return [each["state"] for each in row["partitions"].values()] == ["stopped", "up", "up"]

    until_status(regions, topic, have_others_caught_up, "the other partitions")

    dwcp_mirror(regions, "resume", topic, "--at", "earliest")
    until_state(regions, topic, "up")
    copied = regions.target.kafka.records(f"east.{topic}")
    assert [int(record.key) for record in copied[0]] == [*range(0, 30, 3), *range(45, 60, 3)]
    assert [len(copied[partition]) for partition in (1, 2)] == [20, 20]


def test_a_rule_continues_after_an_overrun_and_a_purge_by_streams_is_none(regions, kafka):
    gaps = {"my-app-clicks": ["10 to 14", "10 to 19"], "my-app-by-key-repartition": []}
    for topic in gaps:
        kafka.create(topic, 3)
        kafka.write_numbered(topic, range(30))
    dwcp_mirror(regions, "add", "my-app-*", "--on-overrun=continue")
    for topic in gaps:
        until_copied(regions, topic)

    regions.mirror("pause", "my-app-*")
    for topic in gaps:
        until_state(regions, topic, "paused")
        kafka.write_numbered(topic, range(30, 60))
        # Partition 1 loses only what was copied, and partition 2 all that it has.
        for partition, start in enumerate((15, 10, 20)):
            kafka.commit("my-app", topic, start, partition)
            kafka.trim(topic, start, partition)
    regions.mirror("resume", "my-app-*")

    def is_through(row):
        return all((p["state"], p["offset"]) == ("up", 20) for p in row["partitions"].values())

    for topic, skipped in gaps.items():
        warnings = until_status(regions, topic, is_through, f"{topic} to go on")["warnings"]
        assert [*map(len, regions.target.kafka.read(f"east.{topic}").values())] == [15, 20, 10]
        assert sorted(re.findall(r"\d+ to \d+", " ".join(warnings))) == skipped
        assert len(warnings) == len(skipped)


def test_large_batches_are_split_and_one_record_above_32_mib_is_left_out(regions, kafka):
    kafka.create("scans", 1, {"max.message.bytes": str(40 << 20)})
    regions.target.kafka.create("east.scans", 1, {"max.message.bytes": "20000"})
    producer = Producer(kafka.config | {"message.max.bytes": 40 << 20})
    for size in (*[9_000] * 10, 33 << 20, 10):
        producer.produce("scans", os.urandom(size), headers=[("null", None)])
    assert producer.flush(60) == 0
    regions.mirror("add", "scans")

    cause = "scans/0: the record at offset 10 has 34,"
    until_status(regions, "scans", lambda row: cause in row["reason"], "the stop")
    regions.mirror("resume", "scans", at="next")
    wanted = kafka.records("scans")
    del wanted[0][10]
    eventually(lambda: regions.target.kafka.records("east.scans") == wanted, "all other records")


def test_a_killed_node_and_a_cut_link_lose_and_repeat_nothing(cluster, regions, kafka):
    kafka.create(topic := unique_topic("logs"), 3)
    regions.mirror("add", topic)
    is_over = Event()

    def write():
        for start in itertools.count(step=100):
            kafka.write_numbered(topic, range(start, start + 100))
            if is_over.wait(0.5):
                return

    async def strike(name):
        cluster.regions[name].kill_node()
        await cluster.regions[name].stop_node()  # lets go of what is left of it
        await cluster.regions[name].start_node()
        cluster.cut("east")
        await pause_s(0.5)
        cluster.heal("east")

    with ThreadPoolExecutor() as pool:
        writing = pool.submit(write)
        try:
            call(strike("west"))
            call(strike("east"))
        finally:
            is_over.set()
        writing.result()
    until_copied(regions, topic)
