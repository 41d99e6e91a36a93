"""A group's log in one partition of `dwcp.log`, its snapshots in `dwcp.log.snapshots`.

Both may be copied to other regions, where `TopicLog.replay` gives the keys back.
"""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Callable
from typing import Final

import structlog

from connectors.kafka.admin.topic_risks import UNCLEAN, alter_command
from connectors.log import Log, NewRecord, TopicDescription
from schemas.errors import LogUnavailableError, TopicMismatchError
from streams.consensus.group import Entry, Group, entry_of, from_snapshot
from streams.consensus.log import Part, Written
from streams.topics import LOG, LOG_SNAPSHOTS, log_specs

logger = structlog.get_logger(__name__)

# A copy may end with marks of its transactions, which are no records.
_LAST_OFFSETS: Final = 4
_REPLAYED_AT_ONCE: Final = 200  # entries; a node replays beside its other work


async def prepare_topics(log: Log, group_count: int, replication_factor: int) -> None:
    """Create the topics of all groups, or check those that are there.

    What a cluster may refuse or decide by itself, such as the replica count, is only a warning.

    Raises:
        TopicMismatchError: As `Log.create_topics`, or somebody has allowed them unclean elections.
    """
    for warning in await log.create_topics(log_specs(group_count, replication_factor)):
        logger.warning("topic.weaker", text=warning)
    for name, topic in (await log.inspect_topics([LOG, LOG_SNAPSHOTS])).items():
        if isinstance(topic, TopicDescription) and topic.own_settings.get(UNCLEAN) == "true":
            raise TopicMismatchError(
                f"{name} has {UNCLEAN} = true, so locks and keys could be lost: "
                f"run {alter_command(name, {UNCLEAN: 'false'})}"
            )


class TopicLog:
    """See `GroupLog`.

    Args:
        log: The region's Kafka.
        group: Number of the group, which is its partition.
        source: Region whose copied log is read; empty: our own.
    """

    def __init__(self, log: Log, group: int, source: str = "") -> None:
        self._log = log
        self._group = group
        prefix = f"{source}." if source else ""
        self._entries, self._snapshots = f"{prefix}{LOG}", f"{prefix}{LOG_SNAPSHOTS}"

    async def append(self, data: bytes) -> None:
        """See `GroupLog`."""
        await self._log.append(self._entries, self._group, [NewRecord(None, data)])

    async def end_offset(self) -> int:
        """See `GroupLog`."""
        return (await self._log.end_offsets(self._entries))[self._group]

    async def tail(self, offset: int) -> AsyncGenerator[Part, None]:
        """See `GroupLog`."""
        positions = {self._group: offset}
        async with contextlib.aclosing(self._log.tail(self._entries, positions)) as tail:
            async for ranges in tail:
                records = [
                    Written(record.record_time_ms, record.value or b"")
                    for part in ranges
                    for record in part.records
                ]
                yield Part(records, ranges[-1].to_offset)

    async def load_snapshot(self) -> bytes | None:
        """See `GroupLog`."""
        start = (await self._log.start_offsets(self._snapshots))[self._group]
        end = (await self._log.end_offsets(self._snapshots))[self._group]
        start = max(start, end - _LAST_OFFSETS)
        found = await self._log.read(self._snapshots, self._group, start, end)
        return found.records[-1].value if found.records else None

    async def save_snapshot(self, data: bytes, offset: int) -> None:
        """See `GroupLog`; the log's own retention drops what is old."""
        del offset
        await self._log.append(self._snapshots, self._group, [NewRecord(b"group", data)])

    async def replay(
        self, on_entry: Callable[[Entry, int], None] = lambda *_: None, *, reads_all: bool = True
    ) -> Group:
        """Return the state at the end of the log, also of one that was copied.

        Args:
            on_entry: Told each entry that is read, with its time in milliseconds.
            reads_all: If not, our own log is read from its snapshot on. A copy has other offsets.

        Raises:
            LogGapError: The log's beginning is gone, and no snapshot stands for it.
        """
        group, at = Group(), (await self._log.start_offsets(self._entries))[self._group]
        with contextlib.suppress(LogUnavailableError):  # the snapshots need not be copied
            snapshot = await self.load_snapshot()
            if snapshot is not None:
                group, offset = from_snapshot(snapshot)
                if not reads_all and self._entries == LOG:
                    at = max(at, offset)
        end = await self.end_offset()
        async with contextlib.aclosing(self.tail(at)) as tail:
            while at < end:
                records, at = await anext(tail)
                for count, written in enumerate(records, 1):
                    if (entry := entry_of(written.data)) is not None:
                        group.follow(entry)
                        on_entry(entry, written.time_ms)
                    if count % _REPLAYED_AT_ONCE == 0:
                        await asyncio.sleep(0)
        return group


async def replay_all(log: Log, source: str = "") -> list[Group]:
    """Return all groups of a region as its log, or the copy of it, tells them."""
    count = len(await log.start_offsets(f"{source}.{LOG}" if source else LOG))
    return [await TopicLog(log, group, source).replay() for group in range(count)]
