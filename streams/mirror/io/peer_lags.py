"""How far other regions are behind with our topics, also while they are away.

What they have acknowledged is saved in `dwcp.mirror`, in the partition of its slot. So a node that
starts, or takes a slot over, goes on counting. No copy depends on these records.
"""

import asyncio
import json
import time
from collections import defaultdict
from collections.abc import Collection, Iterator
from typing import Final, NamedTuple

import structlog

from connectors.log import Log, NewRecord
from connectors.records import records_until
from schemas.errors import LogError
from streams import topics
from streams.mirror.io.slots import Place
from streams.mirror.lag import Lag

log = structlog.get_logger(__name__)

WATCH_S: Final = 2.0  # between saves, and between looks at partitions that no session reads
_LAG: Final = "lag"  # ends our keys


class _Saved(NamedTuple):
    """See `Lag`."""

    durable: int
    target: str
    since_ms: int | None


def wall_ms() -> int:
    """Return the time that lags count in: one that a restart does not change."""
    return time.time_ns() // 1_000_000


class PeerLags:
    """The lags of the partitions that this node ships.

    Args:
        log_: The region's log.
        peers: All other regions; they may come and go.
        slot_count: Partitions of `dwcp.state`.

    Attributes:
        by_peer: Sessions add to it, and remove what is wanted no more.
        held: The slots of this node.
    """

    def __init__(self, log_: Log, peers: Collection[str], slot_count: int) -> None:
        self.by_peer: dict[str, dict[Place, Lag]] = defaultdict(dict)
        self.held: Collection[int] = range(slot_count)
        self._log = log_
        self._peers = peers
        self._slot_count = slot_count
        self._saved: dict[int, dict[tuple[str, Place], _Saved]] = {}  # of slots that were loaded

    def all(self) -> list[tuple[str, Place, Lag]]:
        """Return peer, place and lag of each partition that this node reports."""
        return [one for one in self._of_slots(self.held) if one[0] in self._peers]

    async def run(self) -> None:
        """Load, save and count until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._keep())
            while True:
                await asyncio.sleep(WATCH_S)
                await self._look_at_ends()

    async def _keep(self) -> None:
        while True:
            gone = {*range(self._slot_count)} - {*self.held}
            for peer, place, _ in [*self._of_slots(gone)]:
                del self.by_peer[peer][place]
            self._saved = {slot: one for slot, one in self._saved.items() if slot not in gone}
            for slot in self.held:
                try:
                    await (self._save(slot) if slot in self._saved else self._load(slot))
                except (LogError, TimeoutError) as error:
                    log.info("mirror.lag_not_kept", slot=slot, error=repr(error))
            await asyncio.sleep(WATCH_S)

    def _of_slots(self, slots: Collection[int]) -> Iterator[tuple[str, Place, Lag]]:
        for peer, lags in self.by_peer.items():
            for place, lag in lags.items():
                if place[1] % self._slot_count in slots:
                    yield peer, place, lag

    async def _load(self, slot: int) -> None:
        starts = await self._log.start_offsets(topics.MIRROR, [slot])
        ends = await self._log.end_offsets(topics.MIRROR, [slot])
        records = records_until(self._log, topics.MIRROR, starts, ends)
        newest = {record.key: record.value async for _, record in records}
        saved = {}
        for key, value in newest.items():
            if key and value and (names := json.loads(key))[3:] == [_LAG]:
                peer, topic, partition, _ = names
                one = saved[peer, (topic, partition)] = _Saved(**json.loads(value))
                self.by_peer[peer].setdefault((topic, partition), Lag(*one))
        self._saved[slot] = saved

    async def _save(self, slot: int) -> None:
        before = self._saved[slot]
        now = {
            (peer, place): _Saved(lag.durable, lag.target, lag.since_ms)
            for peer, place, lag in self._of_slots([slot])
        }
        changed = [key for key in before | now if before.get(key) != now.get(key)]
        records = [_record(*key, now.get(key)) for key in changed]
        # Sooner than the log gives up: it would drop the producer that other appends share.
        async with asyncio.timeout(WATCH_S):
            await self._log.append(topics.MIRROR, slot, records)
        self._saved[slot] = now

    async def _look_at_ends(self) -> None:
        unread: dict[str, list[tuple[int, Lag]]] = defaultdict(list)
        for _, (topic, partition), lag in self.all():
            if not lag.is_read:
                unread[topic].append((partition, lag))
        for topic, lags in unread.items():
            if not await self._note_ends(topic, lags) and lags[1:]:  # perhaps one has no leader
                await asyncio.gather(*(self._note_ends(topic, [one]) for one in lags))

    async def _note_ends(self, topic: str, lags: list[tuple[int, Lag]]) -> bool:
        """Ask where partitions end; returns whether Kafka said it."""
        try:
            ends = await self._log.end_offsets(topic, {partition for partition, _ in lags})
        except LogError as error:
            log.info("mirror.lag_unknown", topic=topic, error=str(error))
            return False
        for partition, lag in lags:
            lag.note_end(ends[partition], wall_ms())
        return True


def _record(peer: str, place: Place, saved: _Saved | None) -> NewRecord:
    value = None if saved is None else json.dumps(saved._asdict()).encode()
    return NewRecord(json.dumps([peer, *place, _LAG]).encode(), value)
