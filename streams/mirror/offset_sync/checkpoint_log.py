"""Reads a topic of checkpoints in MirrorMaker 2's format."""

from connectors.log import Log
from connectors.records import records_until
from streams.mirror.protocol.mirrormaker_records import (
    CheckpointKey,
    GroupCheckpoint,
    read_checkpoint,
)


class CheckpointLog:
    """The newest checkpoint of each key, as of offset `read_to`."""

    def __init__(self, log_: Log, name: str) -> None:
        self.name = name
        self.checkpoints: dict[CheckpointKey, GroupCheckpoint] = {}
        self.read_to = 0
        self._log = log_
        self._topic_id = ""

    async def read(self, topic_id: str) -> bool:
        """Read what is new; returns whether there was anything. Raises LogError."""
        starts = await self._log.start_offsets(self.name, [0])
        ends = await self._log.end_offsets(self.name, [0])
        if topic_id != self._topic_id or self.read_to > ends[0]:
            self.checkpoints, self.read_to = {}, 0
        elif self.read_to == ends[0]:
            return False
        unread = {0: max(starts[0], self.read_to)}
        async for _, record in records_until(self._log, self.name, unread, ends):
            if decoded := read_checkpoint(record):
                self.checkpoints[decoded[0]] = decoded[1]
        self._topic_id, self.read_to = topic_id, ends[0]
        return True
