"""A read-only view of the positions that another region's nodes keep in their `dwcp.mirror`."""

from connectors.log import Log, LogRecord, TopicPartition
from connectors.records import records_until
from streams import topics
from streams.mirror.positions.records import Position
from streams.mirror.positions.slot_contents import SlotContents
from streams.mirror.positions.slots import Slot, Slots


class StoredSlot(Slot):
    """A slot that never opens a writer, so it fences nobody."""

    def __init__(self, log_: Log, region: str, source: str, number: int) -> None:
        super().__init__(log_, region, source, number)
        self.is_current = False
        self._records: dict[bytes | None, LogRecord] = {}
        self._read_to = 0

    async def open(self) -> None:
        """Read what was stored since the last time, unless `is_current`; raises LogError."""
        if self.is_current:
            return
        number = self.number
        starts = await self._log.start_offsets(topics.MIRROR, [number])
        ends = await self._log.end_offsets(topics.MIRROR, [number])
        if starts[number] <= self._read_to <= ends[number]:
            starts = {number: self._read_to}
        async for _, record in records_until(self._log, topics.MIRROR, starts, ends):
            self._records[record.key] = record
        self.contents = SlotContents(self.source, self._records.values())
        self._read_to, self.is_current = ends[number], True


class StoredSlots(Slots):
    """All slots of a region. Set `count` to the partition count of its `dwcp.mirror`."""

    def __init__(self, log_: Log, region: str) -> None:
        super().__init__(log_, region)
        self._stored: dict[tuple[str, int], StoredSlot] = {}

    def owns(self, source: str, topic: str, partition: int) -> bool:
        """Answer for every partition."""
        del source, topic, partition
        return True

    def get(self, source: str, number: int) -> Slot:
        """See `Slots`."""
        if (source, number) not in self._stored:
            self._stored[source, number] = StoredSlot(self._log, self._region, source, number)
        return self._stored[source, number]

    def expire(self) -> None:
        """Make each slot read again when it is next opened."""
        for slot in self._stored.values():
            slot.is_current = False


async def stored_positions(
    log_: Log, source: str, slot_count: int
) -> dict[TopicPartition, Position]:
    """Read the positions that all nodes have committed for a source region; raises LogError."""
    slots = [StoredSlot(log_, "", source, number) for number in range(slot_count)]
    for slot in slots:
        await slot.open()
    return {tp: position for slot in slots for tp, position in slot.positions.items()}
