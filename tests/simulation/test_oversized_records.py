"""A record of a node that `dwcp.state` refuses gets a dead letter, and holds up no other."""

import json

import pytest

from connectors.log import NewRecord
from schemas.field_writes import set_field
from schemas.partitioning import partition_of
from streams import topics
from streams.state.records.dead_letters import read_dead_letter
from tests.harness.conversions import faust_json
from tests.harness.events import event, patch, put
from tests.harness.simulated.nodes.world import LEAN, Timers, World
from tests.harness.waiting import pause_s

LIMIT_BYTES = 2_000
HOME, AWAY = 0, 1
FIRST, LARGE, LAST = [name for name in "abcdefghijklm" if partition_of(name, 2) == HOME][:3]
DOCUMENTS = {
    FIRST: {"disks": ["small", "small"]},
    LARGE: {"disks": ["small", "x" * LIMIT_BYTES]},
    LAST: {"disks": ["small", "small"]},
}


@pytest.fixture
async def east():
    settings = LEAN | {"state": {"partition_count": 2}}
    async with World(["east"], settings=settings, rare=Timers.BESIDE_STATE) as world:
        await world.start()
        await pause_s(2)
        yield world["east"]


async def produce_then_lower_the_limit(region, partition, values):
    for value in values:
        region.cluster.append(topics.STATE, partition, NewRecord(None, value))
    settings = region.cluster.describe(topics.STATE).settings
    region.cluster.set_settings(topics.STATE, {**settings, "max.message.bytes": str(LIMIT_BYTES)})
    await pause_s(2)


def puts():
    return [
        event(put(entity, json.dumps(document), origin_region="east"))
        for entity, document in DOCUMENTS.items()
    ]


def dead_letters(region):
    records = region.cluster.read_uncommitted((topics.DEADLETTER, 0))
    return [read_dead_letter(record.value) for record in records]


async def documents(region):
    return {line["entity"]: line["document"] for line in await region.node.lines("/state")}


@pytest.mark.parametrize("writer", ["converter", "detour"])
async def test_an_oversized_copy_leaves_a_letter_with_its_original(east, writer):
    if writer == "converter":
        partition = HOME
        values = [faust_json(entity=name, document=DOCUMENTS[name]) for name in DOCUMENTS]
    else:
        partition, values = AWAY, puts()
    _, first_offset = east.cluster.offsets(topics.STATE)[partition]

    await produce_then_lower_the_limit(east, partition, values)

    (letter,) = dead_letters(east)
    assert letter["reason"] == "RecordTooLarge"
    assert (letter["partition"], letter["offset"]) == (partition, first_offset + 1)
    assert await documents(east) == {name: DOCUMENTS[name] for name in (FIRST, LAST)}
    assert not east.node.manager.troubles


async def test_an_oversized_amendment_leaves_a_letter_and_the_others_are_stored(east):
    edit = set_field("/disks/0", "edited")  # its amendment has the whole array
    edits = [event(patch(entity, edit, origin_region="east")) for entity in DOCUMENTS]

    await produce_then_lower_the_limit(east, HOME, puts() + edits)
    east.kill()
    await east.start()

    (letter,) = dead_letters(east)
    assert (letter["reason"], letter["key"]) == ("RecordTooLarge", LARGE.encode())
    assert letter["change_index"] == -3  # the second amendment of its transaction
    shown = await documents(east)
    assert shown[FIRST] == shown[LAST] == {"disks": ["edited", "small"]}
