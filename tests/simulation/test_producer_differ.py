"""Documents become patches in the log, and every fold shows the documents."""

from collections.abc import AsyncIterator
from typing import Any

import pytest

from connectors.log import NewRecord
from connectors.producer import ProducerSettings, StateProducer
from schemas.partitioning import partition_of
from schemas.registry import Record, decode_event, encode_event
from streams import topics
from tests.harness.memory_region import (
    MemoryRegion,
)
from tests.harness.waiting import until

PARTITIONS = 4
PADDING = "x" * 300


class Writing(MemoryRegion):
    """A region with a service that writes documents."""

    def changes(self) -> list[Record]:
        """Return all changes of the log."""
        records = [r for partition in self.partitions for r in self.stored(topics.STATE, partition)]
        events = [decode_event(record.value)[1] for record in records]
        return [change for event in events for change in event.get("changes", ())]

    async def until_shown(self, entity: str, document: Any) -> None:
        await until(lambda: self.shown(entity) == document, 10, f"{entity} shows {document}")

    def producer(self, **settings: int) -> StateProducer:
        limits = ProducerSettings(**{"linger_ms": 1, "diff_bytes": 1 << 20, **settings})
        return StateProducer(self.log, region="eu", name="svc", settings=limits)


@pytest.fixture
async def region() -> AsyncIterator[Writing]:
    region = await Writing("eu").restart()
    async with region.folding():
        yield region


async def test_the_log_holds_patches_and_readers_see_documents(region: Writing) -> None:
    async with region.producer() as states:
        for number in range(5):
            await (await states.put("vm-1", {"n": number, "p": PADDING}, entity_type="vm"))
        await (await states.patch("vm-1", {"/own": 1}, entity_type="vm"))
        await (await states.put("vm-1", {"n": 9, "p": PADDING}, entity_type="vm"))

    operations = [one["operation"] for one in region.changes()]
    assert operations == ["put", *["patch"] * 6]
    await region.until_shown("vm-1", {"n": 9, "p": PADDING})
    assert region.manager.letters.written == {}


async def test_two_producers_of_one_name_do_not_build_on_each_other(region: Writing) -> None:
    async with region.producer() as one, region.producer() as other:
        await (await one.put("vm-1", {"n": 1, "p": PADDING}))
        await (await other.put("vm-1", {"m": 2, "p": PADDING}))
        await (await one.put("vm-1", {"n": 3, "p": PADDING}))

    assert [change["operation"] for change in region.changes()] == ["put", "put", "patch"]
    await region.until_shown("vm-1", {"n": 3, "p": PADDING})


async def test_a_fold_that_lacks_the_base_gets_the_whole_document(region: Writing) -> None:
    async with region.producer() as states:
        await (await states.put("vm-1", {"n": 1, "p": PADDING}, entity_type="vm"))
        first = region.changes()[0]
        batch = {"producer": _producer_of(region), "changes": [_delete(first)]}
        partition = partition_of("vm-1", PARTITIONS)
        # Somebody of the same name deletes what it builds on: no process of ours would.
        region.cluster.append(
            topics.STATE, partition, NewRecord(None, encode_event("StateBatch", batch))
        )
        await (await states.put("vm-1", {"n": 2, "p": PADDING}, entity_type="vm"))

        await region.until_shown("vm-1", {"n": 2, "p": PADDING})
        assert region.manager.letters.written == {"UnknownBase": 1}
        await (await states.put("vm-1", {"n": 3, "p": PADDING}, entity_type="vm"))
        await region.until_shown("vm-1", {"n": 3, "p": PADDING})

    operations = [one["operation"] for one in region.changes()]
    assert operations == ["put", "delete", "patch", "put", "patch"]
    again = region.changes()[3]
    assert again["hybrid_timestamp"] == region.changes()[2]["hybrid_timestamp"]


def _producer_of(region: Writing) -> str:
    record = region.stored(topics.STATE, partition_of("vm-1", PARTITIONS))[-1]
    name: str = decode_event(record.value or b"")[1]["producer"]
    return name


def _delete(change: Record) -> Record:
    return change | {"operation": "delete", "document": None, "base_version": None}
