"""Subjects stay encrypted in `dwcp.merged`, and an erasure covers it."""

import json

import pytest

from connectors.ciphertext.encrypted_parts import open_document
from connectors.ciphertext.jwe import Key
from connectors.encryption import Encryption
from connectors.log import NewRecord, TopicSpec
from connectors.memory import MemoryLog
from connectors.producer import StateProducer
from schemas.framing import frame
from schemas.partitioning import partition_of
from streams.clear_text.io.search import RemainsSearch
from streams.clear_text.remains import is_readable
from streams.links.io.queries import Queries
from streams.mirror.mirror import Mirror
from streams.mirror.settings import MirrorSettings
from streams.security.residency import Residency
from streams.state.merged.records import encode_value
from streams.state.snapshots.format import encode_bucket
from streams.topics import MERGED, SNAPSHOTS
from tests.harness.events import delete, put
from tests.harness.memberships import membership_of
from tests.harness.reviewed_regions import World
from tests.harness.simulated.merged import PARTITIONS, REGION, new_region
from tests.harness.simulated.merged_watch import changes, watched
from tests.harness.simulated.topology import simulated
from tests.harness.waiting import pause_s

ANN = "patients/1"
MASTER = Key("m", bytes(32))
SEALED = MASTER.encrypt(b"{}")
WHOLE = {"path": "", "value": {"jwe": SEALED}}
CLOSE_S = 60


async def search(region, others=(), residency=None):
    log = MemoryLog(region.cluster)
    mirror = Mirror(MirrorSettings(REGION, (), 2), log, membership_of(REGION, residency))
    return await RemainsSearch(REGION, log, mirror, Queries(mirror.membership.lease)).search(
        ANN, others, 9
    )


@pytest.mark.parametrize(
    "patches",
    [
        [],
        [({"/ward": "Oncology"}, ["/city"])],
        [({}, ["/city"])],
        [({"/stay": {"ward": "Oncology"}}, []), ({"/stay/bed": 4}, [])],
        [({"/jwe": "Oncology"}, [])],
    ],
)
@simulated
async def test_only_holders_of_the_key_read_a_subject_and_nobody_after_an_erasure(patches):
    region = await new_region()
    await region.restart()
    log, manager = MemoryLog(region.cluster), region.node.manager
    async with (
        Encryption(log, lambda: [MASTER], ["patients"]) as keys,
        StateProducer(log, name="clinic", region=REGION, encryption=keys) as states,
    ):
        await (await states.put(ANN, {"name": "Ann Smith", "city": "Ghent City"}))
        for fields, removed in patches:
            await (await states.patch(ANN, fields, remove=removed))
        await pause_s(1)
        stored = region.table()[ANN][1]
        assert not any(text in str(region.seen) for text in ("Ann Smith", "Ghent C", "Oncology"))

        # Without the key, nobody can tell whether a path leads into an object.
        is_nested = any("/stay/bed" in fields for fields, _ in patches)
        for opened in (keys.open_value,) if is_nested else (None, keys.open_value):
            manager.view.opened = opened
            shown = region.node.documents()[ANN][1]
            assert changes(await watched(region, "start"))[-1][2] == shown
        assert shown["name"] == "Ann Smith"
        assert keys.open_document(ANN, stored) == shown
        assert stored == region.table()[ANN][1]

        await keys.destroy(ANN)
        assert "Ann Smith" not in str(keys.open_document(ANN, stored))
        assert "Ann Smith" not in str(await watched(region, "start"))
    report = await search(region)
    assert (report["readable"], report["unsearched"]) == ([], [])


def value_of(document):
    merged = {"entity_id": ANN, "entity_type": "", "document": json.dumps(document), "version": 1}
    return encode_value(merged)


@pytest.mark.parametrize(
    ("document", "is_clear"),
    [
        ({"name": "Ann"}, True),
        ({"jwe": SEALED}, False),
        ({"jwe_parts": [WHOLE, {"path": "/a/b", "value": SEALED}, {"path": "/c"}]}, False),
        ({"jwe_parts": [WHOLE, {"path": "/ill", "value": False}]}, True),
        ({"jwe_parts": [WHOLE | {"value": {"a": 1}}, {"path": "/b", "value": SEALED}]}, True),
        ({"jwe_parts": [WHOLE | {"name": "Ann"}]}, True),
        ({"jwe_parts": [WHOLE], "name": "Ann"}, True),
    ],
)
def test_clear_text_is_recognised_in_the_topic_and_its_copies(document, is_clear):
    for topic in (MERGED, f"b.a.{MERGED}"):
        for value in (value_of(document), frame(value_of(document), 7)):
            assert is_readable(ANN, topic, ANN.encode(), value) == is_clear
            assert not is_readable("patients/10", topic, ANN.encode(), value)


@pytest.mark.parametrize("merge_rules", [1, 2])
@pytest.mark.parametrize("document", [{"name": "Ann"}, {"jwe": SEALED}])
def test_clear_text_is_recognised_in_snapshots(document, merge_rules):
    (region,) = World("ams", merge_rules=merge_rules)
    region.write({"entity": ANN, "document": document})
    region.settle()

    (chunk,) = encode_bucket(region.state, region.state.entities[ANN].bucket, is_stored=True)

    assert is_readable(ANN, SNAPSHOTS, b"", chunk) == ("name" in document)
    assert not is_readable("patients/10", SNAPSHOTS, b"", chunk)


@pytest.mark.parametrize("parts", [[], [1], "text", [WHOLE, {}], [{"path": "", "value": {"a": 1}}]])
def test_a_field_that_only_has_the_name_of_the_parts_is_left_alone(parts):
    assert open_document(ANN, {"jwe_parts": parts}, None) == {"jwe_parts": parts}


@simulated
async def test_the_search_reads_the_topic_and_copies_even_when_it_is_off():
    region = await new_region()
    for topic in (MERGED, f"gone.{MERGED}"):
        region.cluster.create(TopicSpec(topic, 1))
        for value in (value_of({"name": "Ann"}), b"undecodable", None):
            region.cluster.append(topic, 0, NewRecord(ANN.encode(), value))

    report = await search(region, ["iad"], Residency(clear_text=["patients"]))

    readable = {row["topic"]: row["records"] for row in report["readable"]}
    assert readable == {MERGED: 2, f"gone.{MERGED}": 2}
    assert [row["region"] for row in report["unsearched"]] == ["iad"]  # it is asked all the same


@pytest.mark.long_except("False")
@pytest.mark.parametrize("has_takeover", [False, True])
@simulated
async def test_an_idle_partition_gets_one_more_record_so_that_kafka_compacts_it(has_takeover):
    region = await new_region()
    await region.restart()
    await MemoryLog(region.cluster).alter_topic_settings(
        MERGED, {"max.compaction.lag.ms": str(CLOSE_S * 1_000)}
    )
    for change in (put(ANN, '{"name": "Ann"}'), delete(ANN)):
        region.write(change)
        await pause_s(CLOSE_S / 4)
    if has_takeover:
        await region.restart()
    assert len(region.seen[ANN]) == 2

    for _ in range(2):
        await pause_s(3 * CLOSE_S)
        assert [document for _, document in region.seen[ANN]] == [{"name": "Ann"}, None, None]
        region.node.kill()
        region.cluster.truncate(MERGED, partition_of(ANN, len(PARTITIONS)), 2)  # as compaction
        await region.restart()
    region.check()
