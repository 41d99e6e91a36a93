"""Today's code continues from whole clusters that release 0.3.0 wrote.

In `east` and `west`, the topic `plain` is mirrored without transactions. After a drill, a cutover
of `t` has fenced east and waits for the group `billing`. `state` has a snapshot with later records,
converted records, `dwcp.merged`, encryption keys and a service log.
"""

import json
import time
from unittest.mock import patch

import pytest

from connectors.acls import Acl, Resource
from connectors.ciphertext.jwe import Key
from connectors.encryption import Encryption
from connectors.log import NewRecord, TopicSpec
from connectors.memory import MemoryLog
from streams import topics
from streams.mirror.groups.homes import Home
from streams.service_logs.reader import Entry, LogReader
from tests.harness.acls import APPLICATIONS, acls, stored
from tests.harness.releases import FOURTH
from tests.harness.repository import ROOT
from tests.harness.simulated.merged import Region, add
from tests.harness.simulated.planned_move import abort, cut_over
from tests.harness.waiting import pause_s


def as_bytes(text):
    return None if text is None else text.encode("latin-1")


async def load(cluster, name):
    for line in (ROOT / f"tests/unit/formats/{FOURTH}/{name}.jsonl").read_text().splitlines():
        match json.loads(line):
            case ["cluster", cluster_id, written_s]:
                cluster.cluster_id = cluster_id
                await pause_s(max(0, written_s - time.time()))
            case ["topic", topic, ends, settings]:
                cluster.create(TopicSpec(topic, len(ends), settings=settings))
            case ["record", topic, partition, offset, time_ms, key, value, headers]:
                while cluster.offsets(topic)[partition][1] < offset:
                    cluster.append(topic, partition, NewRecord(None, None), is_aborted=True)
                headers = tuple((header, as_bytes(text)) for header, text in headers)
                with patch.object(cluster, "_wall_ms", return_value=time_ms):
                    record = NewRecord(as_bytes(key), as_bytes(value), headers)
                    cluster.append(topic, partition, record)
            case ["acl", resource, *fields]:
                await MemoryLog(cluster).change_acls([Acl(Resource(resource), *fields)], [])
            case ["offset", group, topic, partition, offset, metadata]:
                cluster.group_offsets.setdefault(group, {})[topic, partition] = offset
                cluster.group_metadata[group, (topic, partition)] = metadata


@pytest.fixture
async def upgraded(mirrors):
    for name, cluster in mirrors.kafka.items():
        cluster.has_authorizer = True
        await load(cluster, name)
    mirrors.start_both()
    for node in (mirrors.source, mirrors.target):
        node.homes.learn(Home("*", "east"))
    await mirrors.settled()
    return mirrors


async def test_its_mirror_and_cutover_continue(upgraded):
    journal = upgraded.target.journal
    assert [drill["from"] for drill in journal.drills()] == ["east"]
    assert [cutover["step"] for cutover in journal.recent_cutovers()] == ["consumers"]

    assert (await cut_over(upgraded))["ok"]
    upgraded.west.write("t", "c")
    upgraded.east.write("plain", "r")
    await upgraded.settled()

    assert (upgraded.east.values("t"), upgraded.west.values("plain")) == ("a b c", "p q r")
    assert not upgraded.target.rules.get("east", "plain").transactions


async def test_its_fence_can_be_removed(upgraded):
    assert await stored(upgraded.east) > acls(*APPLICATIONS)

    await abort(upgraded)

    assert await stored(upgraded.east) == acls(*APPLICATIONS)


async def test_its_state_is_restored_and_merged_versions_keep_rising():
    region = Region()
    await load(region.cluster, "state")
    for partition, (_, end) in enumerate(region.cluster.offsets(topics.STATE)):
        region.cluster.truncate(topics.STATE, partition, end - 2)  # the rest is in the snapshot
    await region.restart()
    region.write(add("e", 1_000))
    await pause_s(3)

    region.check()
    assert region.table() == {
        "e": ("vm", {"owner": ["ann"], "tags": ["b"], "n": 1_112}),
        "vm": ("vm", {"power": "on", "disks": [1, 2]}),
    }
    region.node.kill()
    await pause_s(1)


async def test_its_keys_erasures_and_service_logs_are_read():
    cluster = Region().cluster
    await load(cluster, "state")

    async with Encryption(MemoryLog(cluster), lambda: [Key("master", bytes(32))], []) as keys:
        secrets = cluster.read("secrets", 0, 0, 2).records
        opened = {r.key: keys.decrypt(r.key.decode(), r.value.decode()) for r in secrets}
    (record,) = cluster.read("dwcp.wal.raft", 0, 0, 1).records

    assert opened == {b"people/kept": b"secret", b"people/erased": None}
    assert LogReader().apply(record.value, 0).entries == [Entry(1, 1, b"a")]
