"""Has a node's partitions trimmed, in those topics whose retention is lifted."""

import asyncio
from collections.abc import Iterator
from typing import Final, NoReturn

from connectors.log import TopicDescription
from connectors.retries import Retries
from schemas.errors import DwcpError, WriterFencedError
from schemas.wording import shown_names
from streams.lifted_retention import HOUR_MS, lifted_hours
from streams.monitoring.problems import Problem, ProblemKind, Severity
from streams.state.partitions.owning.manager import PartitionManager
from streams.topics import APPLIED

INTERVAL_S: Final = 300.0  # as Kafka's own retention; also see `PartitionTrimmer`


class Trimming:
    """The rounds of one node."""

    def __init__(self, manager: PartitionManager) -> None:
        self._manager = manager
        self._log = manager.context.log
        self._retention_ms: dict[str, int] = {}  # by lifted topic

    async def run(self) -> NoReturn:
        """Work until cancelled. A failure does not hasten the next round."""
        errors = (DwcpError, WriterFencedError)  # a fenced partition is given up
        with Retries("state.not_trimmed", on=errors, is_optional=True) as retries:
            while True:
                await asyncio.sleep(INTERVAL_S)
                await Retries("retention.not_read", has_own_status=True).until_done(self._read)
                await retries.attempt_each("partition", [*self._manager.active], self._trim)

    def problems(self) -> Iterator[Problem]:
        """Name the partitions that keep expired records."""
        active = sorted(self._manager.active.items())
        overdue = [f"{name}/{n}" for _, owned in active for name, n in owned.trimmer.overdue]
        if overdue:
            cause = (
                f"records that are older than the retention stay in {shown_names(overdue)}, also "
                "erased ones, because no snapshot holds them"
            )
            remedy = "mend what pauses those partitions, or holds up their misplaced changes"
            yield Problem("state", ProblemKind.RETENTION_RISK, Severity.WARNING, cause, remedy)

    async def _read(self) -> None:
        self._retention_ms = {
            name: hours * HOUR_MS
            for name, topic in (await self._log.inspect_topics(APPLIED)).items()
            if isinstance(topic, TopicDescription) and (hours := lifted_hours(topic))
        }

    async def _trim(self, number: int) -> None:
        if owned := self._manager.active.get(number):
            await owned.trimmer.trim(self._retention_ms)
