"""Clear text in an encrypted key-space is counted, withheld, and found after an erasure."""

import asyncio
import json

import pytest

from connectors.ciphertext.jwe import START, Key
from connectors.log import LogRecord, NewRecord, RecordRange, TopicSpec
from streams import topics
from streams.federation.directory import RegionEntry
from streams.security.residency import Residency
from streams.state.gossip.subscription import Policy
from tests.harness.web_node import encrypted, one_region

SEALED = Key("k", bytes(32)).encrypt(b"{}")


@pytest.mark.parametrize(
    ("change", "withheld"),
    [
        ({"document": {"name": "Ann"}}, 1),
        ({"document": {"jwe": SEALED, "name": "Ann"}}, 1),
        ({"document": {"jwe": f"{START} Ann...."}}, 1),
        ({"document": {"Ann": SEALED}}, 0),
        ({"patch": {"/a": SEALED, "/ill": False}}, 1),
        ({"add": {"/visits": 1}}, 1),
        ({"documnet": {"name": "Ann"}}, 1),  # codespell:ignore
        ({"document": {"jwe": SEALED}}, 0),
        ({"patch": {"/a": SEALED}, "remove": ["/b"]}, 0),
        ({"document": None}, 0),
        ({"entity": "vms/1", "document": {"of": "patients/1"}}, 0),
    ],
)
def test_only_clear_text_is_withheld_on_every_route(change, withheld):
    value = json.dumps({"entity": "patients/1"} | change).encode()
    ranges = [RecordRange(0, 0, 1, [LogRecord(0, 0, None, value, ())])]
    origin = RegionEntry(clear_text=("patients",))

    for rules in (origin.residency, Policy.of(origin, Residency(), "b", "c").residency):
        assert rules.withhold(ranges, "c")[1] == withheld


async def test_monitor_counts_old_and_new_clear_text_until_it_is_rewritten(tmp_path):
    async def counts_after(entity, document):
        await region.produce({"entity": entity, "document": document})
        await asyncio.sleep(1)
        return (await region.node.read("/status"))["clear_text"].get("staff")

    async with one_region() as region:
        await counts_after("staff/old", {"name": "Ann"})
        await region.restart(**encrypted(tmp_path, "staff"))
        await counts_after("staff/new", {"name": "Bo"})
        assert (await counts_after("vms/1", {"of": "staff/new"}))["entities"] == 2

        counts = await counts_after("staff/old", {"jwe": SEALED})
    assert (counts["entities"], counts["changes"]) == (1, 1)


async def test_search_names_each_place_and_each_region_that_it_cannot_ask(world):
    east, west = world.east, world.west
    await east.log.append(topics.STATE, 0, [NewRecord(b"patients/1", b"Ann")])
    await east.client.get("patients/1/x", token=await east.client.put("patients/1/x", {"a": 1}))
    await east.node.manager.get(0).snapshot()
    await west.client.put("patients/10", {"name": "Bo"})
    await west.client.put("patients/1", {"jwe": SEALED})
    await west.log.create_topics([TopicSpec("east.visits", 1)])
    values = (b"Ann", SEALED.encode(), None)
    await west.log.append("east.visits", 0, [NewRecord(b"patients/1", value) for value in values])
    await world.cut(world.south)

    (report,) = await east.node.lines("/keys/remains?subject=patients/1&search_s=60")

    assert {(row["region"], row["topic"]): row["records"] for row in report["readable"]} == {
        ("east", topics.STATE): 2,
        ("east", topics.DEADLETTER): 1,
        ("east", topics.SNAPSHOTS): 1,
        ("east", topics.MERGED): 1,
        ("west", topics.REPLICA): 2,
        ("west", topics.MERGED): 1,
        ("west", topics.DEADLETTER): 1,
        ("west", "east.visits"): 1,
    }
    assert [row["region"] for row in report["unsearched"]] == ["south"]
