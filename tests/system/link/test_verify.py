"""Two regions with a link between them find what differs, and repair it."""

from collections.abc import AsyncIterator
from typing import Any

import pytest

from schemas.field_writes import add_to_field
from schemas.partitioning import partition_of
from streams.state.crdt.outcomes import Position
from tests.harness.events import APPENDED_MS, batch, patch, put
from tests.harness.links import PARTITION_COUNT, PATIENT, Region, shipping
from transport.session.events import LinkSettings

ENTITIES = 2_000


@pytest.fixture
async def regions() -> AsyncIterator[tuple[Region, Region]]:
    """Regions that hold the same entities; the second one ships to the first."""
    ams, iad = Region("ams"), Region("iad")
    usual = LinkSettings(silence_ms=PATIENT.silence_ms)
    async with ams.listening(usual), shipping(iad, "ams", ams.address, settings=usual) as link:
        await iad.manager.recover_all()
        for region in (ams, iad):
            fill(region)
        await link.up()
        yield ams, iad


def fill(region: Region) -> None:
    offsets = dict.fromkeys(range(PARTITION_COUNT), 0)
    for number in range(ENTITIES):
        name = f"vm-{number}"
        partition = partition_of(name, PARTITION_COUNT)
        changes = put(name, '{"state":"running"}'), patch(name, add_to_field("/restarts", number))
        position = Position("ams", offsets[partition], APPENDED_MS)
        region.manager.view.store.partitions[partition].apply(batch(*changes), position)
        offsets[partition] += 1


async def compared(region: Region) -> dict[str, Any]:
    (found,) = await region.verifier.verify()
    return found


def fingerprints(region: Region) -> list[int]:
    return [state.fingerprint for _, state in sorted(region.manager.view.store.partitions.items())]


async def test_equal_regions_need_few_bytes_to_know(regions: tuple[Region, Region]) -> None:
    found = await compared(regions[0])

    assert found["partitions"] == list(range(PARTITION_COUNT))
    assert (found["repaired"], found["unsettled"]) == (0, 0)
    assert found["bytes"] < 400


async def test_a_value_that_flipped_in_memory_is_found_and_repaired(
    regions: tuple[Region, Region],
) -> None:
    ams, iad = regions
    for region, cause in ((ams, "damaged here"), (iad, "damaged there")):
        entity = region.manager.view.store.get("vm-17")
        assert entity is not None
        entity.document = '{"state":"rvnning"}'

        found = await compared(ams)

        assert found["findings"] == [
            {
                "partition": partition_of("vm-17", PARTITION_COUNT),
                "entity": "vm-17",
                "cause": cause,
                "undecided": (),
            }
        ]
        assert found["bytes"] < 2_000
        assert entity.document == '{"state":"running"}'
        assert region.verifier.repaired >= 1


async def test_a_region_that_lost_a_whole_partition_gets_it_back(
    regions: tuple[Region, Region],
) -> None:
    ams, iad = regions
    lost = iad.manager.view.store.partitions[2]
    before = fingerprints(iad)
    lost.entities.clear()
    for bucket in lost.buckets:
        bucket.clear()
    lost.fingerprint = lost.visible_count = 0

    found = await compared(ams)

    assert found["repaired"] == len(lost.entities) > ENTITIES / 8
    assert {one["cause"] for one in found["findings"]} == {"missing there"}
    assert fingerprints(iad) == fingerprints(ams) == before
    assert lost.dirty  # the next snapshot has it


async def test_two_values_of_one_write_are_reported(regions: tuple[Region, Region]) -> None:
    ams, iad = regions
    entity = iad.manager.view.store.get("vm-3")
    assert entity is not None
    entity.document = '{"state":"stopped"}'
    damaged_hash = (entity.hash + entity.rehashed() - entity.fingerprint) % (1 << 64)
    entity.set_register(entity.version, entity.document, damaged_hash)  # as a snapshot may be

    found = await compared(ams)

    assert [one["undecided"] for one in found["findings"]] == [("",)]
    other = ams.manager.view.store.get("vm-3")
    assert other is not None
    assert other.document == entity.document
