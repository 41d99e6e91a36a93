"""Finds out that a region's log no longer has the records that a peer took from it.

Both ends of a session name the last record that they have of the other's log. Each looks those up,
and stops its partitions that lack them. Until then it sends nothing of its log.

A peer cannot tell if it has only a state transfer so far, or if that record has expired. The
comparison of regions then repairs documents, but not counters.
"""

import asyncio
from collections.abc import Iterable
from typing import Final

from connectors.log import Log, RecordRange
from connectors.retries import Retries
from schemas.log_trouble import LogForkedError
from schemas.registry import Record
from streams.links.channel import Port
from streams.state.gossip.exchange import Exchange
from streams.state.gossip.routes import OriginPartition
from streams.state.records.previews import without_previews
from streams.state.snapshots.last_records import LastRecord
from streams.topics import STATE
from transport.frame import FrameType

PAUSE_MS: Final = 5_000  # a running region appends more often, and no restore is as fast


class SharedRecords:
    """The last record that a reader has of each partition of an origin's `dwcp.state`.

    Args:
        log_: The origin's Kafka.
        origin: Its region.
        reader: The region that has the records.
    """

    def __init__(self, log_: Log, origin: str, reader: str) -> None:
        self.last: dict[int, LastRecord] = {}
        self._log = log_
        self._origin = origin
        self._reader = reader

    async def check(self, partition: int) -> None:
        """Raise `LogForkedError` if the log lacks the last record, unless that has expired."""
        last = self.last.get(partition)
        if last is None:
            return
        if last.offset < (await self._log.start_offsets(STATE, [partition]))[partition]:
            return
        if last.offset < (await self._log.end_offsets(STATE, [partition]))[partition]:
            found = await self._log.read(STATE, partition, last.offset, last.offset + 1)
            if last in map(LastRecord.of, found.records):
                return
        elif last.offset < (await self._log.high_watermarks(STATE, [partition]))[partition]:
            # A lost marker hides it. Waiting for that would hold up a session's other partitions.
            hidden = await self._log.written_record((STATE, partition), last.offset)
            if hidden is not None and LastRecord.of(hidden) == last:
                return
        raise LogForkedError(STATE, partition, last.offset, self._origin, self._reader)

    async def follow(self, ranges: Iterable[RecordRange]) -> None:
        """Note what was fetched. Check after a pause, in which Kafka may have been replaced."""
        filled = [part for part in without_previews(ranges) if part.records]
        for part in filled:
            last = self.last.get(part.partition)
            if last and not 0 <= part.records[0].record_time_ms - last.time_ms < PAUSE_MS:
                await self.check(part.partition)
        self.last |= {part.partition: LastRecord.of(part.records[-1]) for part in filled}


class ForkCheck:
    """Lets each end of a session check that its log has the last records that the other took."""

    def __init__(self, exchange: Exchange, log_: Log, port: Port) -> None:
        self.shared = SharedRecords(log_, exchange.region, port.peer)
        self._exchange = exchange
        self._port = port
        self._heard = asyncio.Event()

    def tell(self, log_id: str = "") -> None:
        """Name our last records of the peer's log, unless that has another topic id now."""
        peer, partitions = self._port.peer, self._exchange.partitions.active
        records = [
            {"partition": number, **owned.last_records[peer]._asdict()}
            for number, owned in partitions.items()
            if number in self._port.partitions
            and peer in owned.last_records
            and (not log_id or owned.log_id(peer) in ("", log_id))
        ]
        self._port.send(FrameType.GOSSIP, {"last_records": records})

    def on_message(self, message: Record) -> None:
        """Take the peer's part of a `GossipMessage`."""
        peer, partitions = self._port.peer, self._port.partitions
        if message.get("last_records") is not None and not self._heard.is_set():
            self.shared.last |= {
                one["partition"]: LastRecord(one["offset"], one["time_ms"])
                for one in message["last_records"]
                if one["partition"] in partitions
            }
            self._heard.set()
        for number in partitions.intersection(message.get("forked", ())):
            self._exchange.histories.note_fork(OriginPartition(peer, number))

    async def run(self) -> list[LogForkedError]:
        """Wait for the peer's records, and stop the partitions that lack them."""
        await self._heard.wait()
        found = await asyncio.gather(*map(self._fork_in, sorted(self.shared.last)))
        forks = [error for error in found if error is not None]
        await self.stop(forks)
        return forks

    async def stop(self, forks: list[LogForkedError]) -> None:
        """Tell the peer, and stop partitions, also if the first one's loss ends the session."""
        if forks:
            self._port.send(FrameType.GOSSIP, {"forked": [error.partition for error in forks]})
            active = self._exchange.partitions.active
            stops = [active[e.partition].checks.stop(e) for e in forks if e.partition in active]
            await asyncio.shield(asyncio.gather(*stops))

    async def _fork_in(self, partition: int) -> LogForkedError | None:
        retries = Retries("link.unchecked", peer=self._port.peer)
        try:
            await retries.until_done(lambda: self.shared.check(partition))
        except LogForkedError as error:
            return error
        return None
