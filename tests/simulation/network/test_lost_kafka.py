"""A region that comes back under its old name with an empty Kafka is refused, on every path."""

from dataclasses import replace

import pytest

from connectors.regions import claim_region
from schemas.errors import ConfigError
from streams import topics
from streams.state.admin.offset_reset import accept
from tests.harness.events import put
from tests.harness.links import PARTITION_COUNT, Region, fallback_refusal, has_all, shipping
from tests.harness.waiting import until

WAIT_S = 10.0
OLD, NEW = 20, 100  # the new log is the longer one: offsets alone say nothing
SWITCHES = PARTITION_COUNT  # of each log
REMEDY = "must return under another name"


@pytest.fixture
async def iad() -> Region:
    """A region that took the old log of ams, and whose node has started again since."""
    old, region = Region("ams"), Region("iad")
    await old.manager.recover_all()
    await old.write(*(put(f"old-{n}") for n in range(OLD)))
    async with region.listening(), shipping(old, "iad", region.address):
        await until(has_all(region, old), WAIT_S, "the old log")
    return await region.restarted()


@pytest.fixture
async def ams() -> Region:
    """The region with its new Kafka."""
    region = Region("ams")
    region.cluster.recreate(topics.STATE)  # all clusters in memory begin with the same ids
    await region.manager.recover_all()
    region.identity = replace(region.identity, log_id=region.manager.log_id)
    await region.write(*(put(f"new-{n}") for n in range(NEW)))
    return region


async def test_its_log_is_not_taken_from_the_old_offsets(ams: Region, iad: Region) -> None:
    async with iad.listening(), shipping(ams, "iad", iad.address) as link:
        await until(lambda: link.status.state == "refused", WAIT_S, "the refusal")

    assert REMEDY in link.status.error
    assert iad.count(topics.REPLICA) == SWITCHES + OLD


async def test_it_gets_no_state_that_would_remove_its_new_writes(ams: Region, iad: Region) -> None:
    await iad.write(put("own"))
    iad.expire_log()
    async with ams.listening(), shipping(iad, "ams", ams.address, gives_snapshots=True) as link:
        await until(lambda: link.status.state == "refused", WAIT_S, "the refusal")

    assert REMEDY in link.status.error
    assert all(ams.shown(f"new-{n}") == {} for n in range(NEW))


async def test_its_kafka_is_not_read_directly(ams: Region, iad: Region) -> None:
    await claim_region(ams.log, "ams")

    assert REMEDY in await fallback_refusal(iad, ams)
    assert iad.count(topics.REPLICA) == SWITCHES + OLD


async def test_no_offset_makes_a_peer_take_the_new_log(ams: Region, iad: Region) -> None:
    await iad.manager.snapshot_all()
    for partition, held in iad.manager.cursors("ams").items():
        with pytest.raises(ConfigError, match="dwcp topics salvage"):
            await accept(iad.log, "iad", partition, {"ams": 0})
        await accept(iad.log, "iad", partition, {"ams": held})
    iad = await iad.restarted()
    async with iad.listening(), shipping(ams, "iad", iad.address) as link:
        await until(lambda: link.status.state == "refused", WAIT_S, "the refusal")

    assert iad.count(topics.REPLICA) == SWITCHES + OLD
