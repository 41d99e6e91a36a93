"""Writes changes to `dwcp.state` again, each once however often that is asked for.

A header on each record names where its change stood before, so the log itself says what is done.
"""

import contextlib
import json
from collections import defaultdict
from collections.abc import Container
from typing import Final

from connectors.encrypted_key_spaces import EncryptedKeySpaces
from connectors.errors import UndecidedTransactionError
from connectors.log import Log, NewRecord
from connectors.records import records_until
from connectors.regions import region_of, state_partition_count
from schemas.errors import EventError
from schemas.field_writes import CONTRIBUTING, needs_seen
from schemas.registry import Record, decode_event, encode_event
from streams.state.records.dead_letters import Place, replayed
from streams.state.records.rerouting import CLOCKS_MS, RESENT_HEADER, resent_source
from streams.state.records.whole_changes import WholeChanges
from streams.topics import STATE

UNSENT_MAX: Final = 500
_ABORTED: Final = UndecidedTransactionError("", 0, 0, "").reason


class Resender:
    """Collects changes, and writes them by `flush`. Only one may run in a region at a time.

    Args:
        log_: The region's Kafka.
        region: Its name.
        partition_count: Its `state.partition_count`.
        encrypted: Its encrypted key-spaces.
    """

    def __init__(
        self, log_: Log, region: str, partition_count: int, encrypted: Container[str]
    ) -> None:
        self.region = region
        self.partition_count = partition_count
        self._encrypted = encrypted
        self._log = log_
        self._read_from: dict[int, tuple[int, int]] = {}  # time and offset, by partition
        self._whole = WholeChanges()
        self._done: set[bytes] = set()
        self._inserted_ms: dict[tuple[str, str], int] = {}  # first time, by entity and path
        self._unsent: defaultdict[int, list[NewRecord]] = defaultdict(list)

    @classmethod
    async def of(cls, log_: Log) -> "Resender":
        """Return one for the region that a Kafka belongs to."""
        region, count = await region_of(log_), await state_partition_count(log_)
        return cls(log_, region, count, await EncryptedKeySpaces(log_).read())

    async def add(self, name: str, letter: Record, now_ms: int) -> int:
        """Collect the changes of a dead letter, and return how many were not written before.

        Raises:
            InvalidChangeError: It cannot be written again.
            LogError: Kafka did not do its part.
        """
        count, time_ms = 0, letter["record_time_ms"]
        whole = self._unchained(letter)
        records = replayed(whole, self.region, self.partition_count, now_ms, self._encrypted)
        for index, (partition, record) in enumerate(records):
            await self._read_done(partition, time_ms - CLOCKS_MS)
            source = _aborted_source(letter) or resent_source(time_ms, name, index)
            if source in self._done or _rerouted_source(letter, index) in self._done:
                continue
            _, batch = decode_event(record.value or b"")
            await self._place(batch["changes"][0], letter, partition)
            value = encode_event("StateBatch", batch)
            self._unsent[partition].append(NewRecord(record.key, value, ((RESENT_HEADER, source),)))
            self._note(source, batch)
            count += 1
        if sum(map(len, self._unsent.values())) >= UNSENT_MAX:
            await self.flush()
        return count

    async def flush(self) -> None:
        """Write what was collected; raises `LogError`."""
        while self._unsent:
            await self._log.append(STATE, *self._unsent.popitem())

    def _unchained(self, letter: Record) -> Record:
        """Turn a chained patch into its put, if an earlier letter had its base."""
        with contextlib.suppress(EventError):  # `replayed` says what is wrong
            match decode_event(letter["value"] or b""):
                case "StateBatch", {"producer": producer, "changes": [change]}:
                    whole = self._whole.resolve(producer, change, letter["record_time_ms"])
                    value = encode_event("StateBatch", {"producer": producer, "changes": [whole]})
                    return letter | {"value": value, "value_bytes": len(value)}
        return letter

    async def _place(self, change: Record, letter: Record, partition: int) -> None:
        """Let a discard or concurrent write affect the inserts that came before it at first."""
        if not needs_seen(change["deltas"]):
            return
        time_ms = letter["record_time_ms"]
        (own, *_) = (one for one in change["seen"] if one["region"] == self.region)
        fields = ((change["entity_id"], delta["path"]) for delta in change["deltas"])
        if any(self._inserted_ms.get(field, time_ms + 1) <= time_ms for field in fields):
            change["seen"].remove(own)  # that insert was written again too, at the log's end
        elif partition != letter["partition"] and not own["offset"]:
            own["offset"] = (await self._log.offsets_at(STATE, {partition: time_ms}))[partition]

    async def _read_done(self, partition: int, since_ms: int) -> None:
        read_ms, end = self._read_from.get(partition, (None, None))
        if read_ms is not None and read_ms <= since_ms:
            return
        since_ms -= CLOCKS_MS  # letters are not quite in order
        starts = await self._log.offsets_at(STATE, {partition: max(0, since_ms)})
        ends = await self._log.end_offsets(STATE, [partition]) if end is None else {partition: end}
        async for _, record in records_until(self._log, STATE, starts, ends):
            if source := dict(record.headers).get(RESENT_HEADER):
                with contextlib.suppress(EventError, LookupError, ValueError):  # not ours
                    self._note(source, decode_event(record.value or b"")[1])
        self._read_from[partition] = (since_ms, starts[partition])

    def _note(self, source: bytes, batch: Record) -> None:
        self._done.add(source)
        time_ms, change = json.loads(source)[0], batch["changes"][0]
        for delta in change["deltas"]:
            if delta["operation"] in CONTRIBUTING:
                field = (change["entity_id"], delta["path"])
                self._inserted_ms[field] = min(time_ms, self._inserted_ms.get(field, time_ms))


def _aborted_source(letter: Record) -> bytes | None:
    """An aborted copy of a misplaced change may have been written again."""
    if letter.get("reason") != _ABORTED:
        return None
    return next((one["value"] for one in letter["headers"] if one["name"] == RESENT_HEADER), None)


def _rerouted_source(letter: Record, index: int) -> bytes | None:
    """A stored letter may be of a whole record, although its changes were rerouted."""
    if letter.get("change_index") != -1 or letter.get("topic") != STATE:
        return None
    place = Place(STATE, letter["partition"], letter["offset"], index)
    return resent_source(letter["record_time_ms"], place.key.decode(), 0)
