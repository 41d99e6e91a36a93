"""Stops a partition whose topics no longer hold what it has applied.

The version vector names a write by its offset. If Kafka gives an offset to a second record, other
regions take that for a duplicate. No node can mend this, so the partition waits for an operator.

An unclean leader election can go unnoticed, if no node owns the partition meanwhile and no snapshot
or peer has the lost records.
"""

from collections.abc import Mapping

import structlog

from schemas.errors import LogError
from schemas.log_trouble import LogStoppedError, LogTroubleError, LogTruncatedError
from streams.state.partitions.core import PartitionCore
from streams.state.snapshots.applied_records import Observation

log = structlog.get_logger(__name__)


class LogChecks:
    """The checks notice a topic that was recreated, truncated or rewritten."""

    def __init__(self, core: PartitionCore) -> None:
        self._number = core.state.partition
        self._lifecycle = core.lifecycle
        self._snapshots = core.snapshots

    async def check_ends(
        self, topic_ids: Mapping[str, str], ends: Mapping[str, int], positions: Mapping[str, int]
    ) -> None:
        """Stop if a topic was recreated, or ends before `positions`, which predate `ends`."""
        try:
            self._snapshots.check_topic_ids(topic_ids)
        except LogTroubleError as error:
            await self.stop(error)
            return
        for topic, position in positions.items():
            if ends[topic] < position:
                await self.stop(LogTruncatedError(topic, self._number, position, ends[topic]))
                return

    def applied_ends(self) -> dict[str, int]:
        """Return, by topic, the offset after the last record that was applied."""
        return self._snapshots.applied_ends()

    async def check_applied(self, observation: Observation | None = None) -> None:
        """Stop if a leader election has replaced records that were applied."""
        try:
            await self._snapshots.check_applied(observation)
        except LogTroubleError as error:
            await self.stop(error)

    async def stop(self, error: LogTroubleError) -> None:
        """Lose the partition, and keep every node from recovering it until an operator decides."""
        await self.store_trouble(error)
        self._lifecycle.lose(error)

    async def store_trouble(self, error: LogTroubleError) -> None:
        """Tell later owners why the partition has stopped, if Kafka allows."""
        if isinstance(error, LogStoppedError):  # it was read from there
            return
        try:
            await self._snapshots.note_trouble(error)
        except LogError as failure:  # the next owner finds the trouble again
            text = "the reason why the partition stopped could not be stored"
            log.warning("trouble.unwritten", partition=self._number, text=text, error=str(failure))
