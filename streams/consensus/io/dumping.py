"""Reads all regional keys from a region's log, or from the copy of another region's."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from connectors.log import Log
from streams.consensus.group import Entry
from streams.consensus.io.topic import TopicLog
from streams.consensus.machine import Item
from streams.consensus.numbering import client_items, log_epoch_us, moved_spaces
from streams.consensus.views import DumpedGroup
from streams.topics import LOG

ENDED_KEYS_MAX: Final = 500_000


class GroupDump(NamedTuple):
    """A group's keys without a lease, and those that have `ended` since an entry."""

    group: DumpedGroup
    items: dict[str, Item]
    ended: set[str]


class _Witness:
    """Notes when a log was last written, and which keys it deletes or leases after an entry."""

    def __init__(self, after: int | None) -> None:
        self.last_ms: int | None = None
        self.ended: set[str] = set()
        self._after = after
        self._first_index: int | None = None

    @property
    def has_seen_all(self) -> bool:
        if self._after is None or self._first_index is None:
            return False
        return self._first_index <= self._after + 1 and len(self.ended) < ENDED_KEYS_MAX

    def note(self, entry: Entry, time_ms: int) -> None:
        self.last_ms = time_ms
        if self._first_index is None:
            self._first_index = entry.index
        if self._after is None or entry.index <= self._after or len(self.ended) >= ENDED_KEYS_MAX:
            return
        puts = (command for command in entry.commands if command.operation == "put")
        self.ended.update(put.key for put in puts if put.value is None or put.ttl_ms)


async def dump_groups(log: Log, source: str, ended_after: Mapping[int, int]) -> list[GroupDump]:
    """Return each group as of the log's end; none if there is no such log.

    Args:
        log: The region's Kafka.
        source: The region whose copied log is read; empty: our own.
        ended_after: By group, the index of the entry after which to look for deletions.

    Raises:
        LogError, LogGapError: The log cannot be read, or lacks entries.
    """
    topic = f"{source}.{LOG}" if source else LOG
    if topic not in await log.list_topics():
        return []
    dumps = []
    for number in range(len(await log.start_offsets(topic))):
        witness = _Witness(ended_after.get(number))
        group = await TopicLog(log, number, source).replay(
            witness.note, reads_all=number in ended_after
        )
        machine = group.machine
        items = client_items(machine, is_leased=False)
        described = DumpedGroup(
            epoch_us=log_epoch_us(machine),
            index=group.index,
            revision=machine.revision,
            last_ms=witness.last_ms,
            moved_spaces=moved_spaces(machine),
            knows_ended=witness.has_seen_all,
        )
        dumps.append(GroupDump(described, items, witness.ended - items.keys()))
    return dumps
