"""The only code that reads the records of `dwcp.mirror`.

It returns what full compaction would leave: the newest record of each key, unless that is a
tombstone or a claim. So the result does not depend on whether Kafka's cleaner has run yet.
"""

from collections.abc import Callable

from connectors.log import Log, LogRecord
from connectors.records import records_until
from streams import topics


class SlotReader:
    """Keeps the records whose keys it `selects`, so that a later read fetches only newer ones."""

    def __init__(self, log_: Log, selects: Callable[[bytes], bool] = bool) -> None:
        self._log = log_
        self._selects = selects
        self._newest: dict[int, dict[bytes, LogRecord]] = {}
        self._read_to: dict[int, int] = {}

    async def read(self, slot: int | None = None, end: int | None = None) -> list[LogRecord]:
        """Return the committed records of a slot, or of all, before `end`; raises LogError."""
        slots = None if slot is None else [slot]
        starts = await self._log.start_offsets(topics.MIRROR, slots)
        if end is None:
            ends = await self._log.end_offsets(topics.MIRROR, slots)
        else:
            ends = dict.fromkeys(starts, end)
        newest: dict[int, dict[bytes, LogRecord]] = {number: {} for number in starts}
        for number, start in starts.items():
            if start <= self._read_to.get(number, -1) <= ends[number]:  # else it has lost records
                starts[number] = self._read_to[number]
                newest[number] |= self._newest[number]
        async for number, record in records_until(self._log, topics.MIRROR, starts, ends):
            if record.key and self._selects(record.key):
                newest[number][record.key] = record
        self._newest |= newest
        self._read_to |= {number: ends[number] for number in newest}
        return [
            record for records in newest.values() for record in records.values() if record.value
        ]
