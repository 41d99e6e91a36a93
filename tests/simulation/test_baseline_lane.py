"""The directory of baselines is followed whatever the broker does."""

import asyncio
from collections.abc import AsyncGenerator, Collection, Mapping

import pytest

from connectors.log import NewRecord, RecordRange
from connectors.memory import MemoryLog
from dwcp.node.baselines import follow
from schemas.errors import LogError, LogUnavailableError, OffsetOutOfRangeError
from schemas.registry import encode_event
from streams import topics
from streams.links.baselines import Chain
from streams.links.io.baselines import Baselines, BaselineSettings
from streams.security.io.lease import Lease
from streams.security.residency import Residency
from tests.harness.memory_region import (
    MemoryRegion,
    in_background,
)
from tests.harness.waiting import until

WAIT_S = 20


class FailingLog(MemoryLog):
    """A log whose next calls fail, one after the other."""

    def __init__(self, region: MemoryRegion, *failures: LogError | None) -> None:
        super().__init__(region.cluster)
        self.failures = list(failures)

    def fail(self) -> None:
        """Raise what is next, if anything."""
        failure = self.failures.pop(0) if self.failures else None
        if failure:
            raise failure

    async def start_offsets(
        self, topic: str, partitions: Collection[int] | None = None
    ) -> dict[int, int]:
        self.fail()
        return await super().start_offsets(topic, partitions)

    async def tail(
        self, topic: str, positions: Mapping[int, int], *, bytes_max: int = 524_288
    ) -> AsyncGenerator[list[RecordRange], None]:
        self.fail()
        async for ranges in super().tail(topic, positions, bytes_max=bytes_max):
            yield ranges


@pytest.mark.parametrize(
    "failures",
    [
        (LogUnavailableError("no broker"), LogUnavailableError("no broker")),
        (None, OffsetOutOfRangeError("made anew"), LogUnavailableError("no broker")),
    ],
    ids=["it is away at the start", "it goes away later"],
)
async def test_a_log_that_cannot_be_read_is_tried_again(failures: tuple[LogError | None]) -> None:
    region = MemoryRegion("ams")
    log = FailingLog(region, *failures)
    baselines = Baselines(
        "ams", "ams-1", log, [], BaselineSettings(), Residency(), Lease.within_process(), dict
    )
    record, _ = Chain("iad", "iad-1").add(b"what iad holds", 1)
    following = asyncio.ensure_future(follow(baselines, log))
    async with in_background(following):
        await until(lambda: not log.failures, WAIT_S, "all failures")
        value = encode_event("Baseline", record)
        await region.log.append(topics.BASELINES, 0, [NewRecord(record["name"], value)])
        await until(lambda: bool(baselines.directory.to_json()), WAIT_S, "the baseline")
        assert not following.done()
        assert [one["region"] for one in baselines.directory.to_json()] == ["iad"]
