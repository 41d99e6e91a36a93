"""Reads our replica topic for the subscriptions of one neighbour.

Subscriptions that arrive together get a reader of their own, so that a backlog does not delay the
others. Once it has caught up with an older reader, that one takes them over.
"""

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from connectors.log import RecordRange
from connectors.retries import Retries
from schemas.errors import LogError, PartitionNotHeldError
from streams import topics
from streams.links.status import SenderStatus
from streams.state.gossip.exchange import Exchange
from streams.state.gossip.sending.outbox import Outbox
from streams.state.gossip.subscription import Obstacle, Subscription, by_origin

NEAR_RECORDS: Final = 1_000  # readers this close to each other merge
FIRST_STEP: Final = 256  # records; the search for a start doubles it
CHECK_S: Final = 1.0


@dataclass(slots=True, eq=False)
class _Reader:
    subscriptions: list[Subscription]
    positions: dict[int, int] = field(default_factory=dict)
    task: asyncio.Task[None] | None = None


class Forwarder:
    """Fills a session's outbox with other regions' records.

    Args:
        exchange: The node's.
        status: Names the neighbour, and counts what is withheld from it.
        outbox: Takes the ranges.
        on_obstacle: Told of a subscription that ended because it cannot go on.
    """

    def __init__(
        self,
        exchange: Exchange,
        status: SenderStatus,
        outbox: Outbox,
        on_obstacle: Callable[[Subscription, Obstacle], None],
    ) -> None:
        self._exchange = exchange
        self._log = exchange.log
        self._status = status
        self._confirm = exchange.membership.lease.guard()
        self._outbox = outbox
        self._on_obstacle = on_obstacle
        self._active: dict[int, Subscription] = {}
        self._unread: list[Subscription] = []
        self._readers: list[_Reader] = []
        self._subscribed = asyncio.Event()

    def subscribe(self, subscription: Subscription) -> None:
        """Start a subscription, in place of any with the same alias."""
        self.unsubscribe(subscription.alias)
        self._active[subscription.alias] = subscription
        self._unread.append(subscription)
        self._subscribed.set()

    def unsubscribe(self, alias: int) -> None:
        """End a subscription, if there is one."""
        ended = self._active.pop(alias, None)
        for group in (self._unread, *(reader.subscriptions for reader in self._readers)):
            if ended in group:
                group.remove(ended)
        self._stop_idle_readers()

    async def run(self) -> None:
        """Forward until cancelled."""
        await self._subscribed.wait()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._watch_for_missing())
            while await self._subscribed.wait():
                self._subscribed.clear()
                if self._unread:
                    reader, self._unread = _Reader(self._unread), []
                    self._readers.append(reader)
                    reader.task = tasks.create_task(self._read(reader))

    async def _read(self, reader: _Reader) -> None:
        errors = (LogError, PartitionNotHeldError)
        retries = Retries("gossip.read_failed", on=errors, peer=self._status.peer)

        async def read() -> None:
            while reader.subscriptions:
                reader.positions = {}  # nobody hands over to a reader that is searching
                partitions = sorted({sub.partition for sub in reader.subscriptions})
                reader.positions = {p: await self._seek(reader, p) for p in partitions}
                tail = self._log.tail(topics.REPLICA, dict(reader.positions))
                async with contextlib.aclosing(tail):
                    async for ranges in tail:
                        await self._confirm()
                        for part in ranges:
                            self._forward(reader, part)
                        retries.clear()
                        self._merge_readers()
                        await self._outbox.room()

        await retries.keep_running(read)

    async def _seek(self, reader: _Reader, partition: int) -> int:
        """Return a replica offset that is not past anything that the subscriptions want.

        Searches backwards in growing steps. Timestamps cannot be used: they are those of several
        regions' clocks, and a restarted subscriber does not know them.
        """
        position, vector = self._exchange.partitions.get(partition).applied()
        start = (await self._log.start_offsets(topics.REPLICA, [partition]))[partition]
        subscriptions = [sub for sub in reader.subscriptions if sub.partition == partition]
        needed = {sub.origin: sub.first_needed for sub in subscriptions}
        wanted = {origin: at for origin, at in needed.items() if at < vector.get(origin, 0)}
        step = FIRST_STEP
        while wanted and position - step > start:
            firsts = await self._first_offsets(partition, position - step, position, set(wanted))
            wanted = {o: at for o, at in wanted.items() if o not in firsts or firsts[o] > at}
            position, step = position - step, 2 * step
        position = start if wanted else max(start, position)
        for subscription in subscriptions:
            subscription.position = position
        return position

    async def _first_offsets(
        self, partition: int, start: int, end: int, origins: set[str]
    ) -> dict[str, int]:
        """Return the offset at which each origin's log continues in a span of the replica topic."""
        firsts: dict[str, int] = {}
        async with contextlib.aclosing(self._log.tail(topics.REPLICA, {partition: start})) as tail:
            while start < end and not origins <= firsts.keys():
                for part in await anext(tail):
                    for origin, copies in by_origin(part.records).items():
                        firsts.setdefault(origin, copies[0].covers_from)
                    start = part.to_offset
        return firsts

    def _forward(self, reader: _Reader, part: RecordRange) -> None:
        reader.positions[part.partition] = part.to_offset
        copies, peer = by_origin(part.records), self._status.peer
        applied, _ = self._exchange.partitions.get(part.partition).applied()
        for subscription in [s for s in reader.subscriptions if s.partition == part.partition]:
            policy = self._exchange.policy(subscription.origin, peer)
            taken = subscription.take(copies.get(subscription.origin, ()), part.to_offset, policy)
            if taken.records:
                ranges, withheld = policy.residency.withhold([taken], peer)
                self._status.withheld += withheld
                self._outbox.add(ranges, is_backlog=part.to_offset < applied - NEAR_RECORDS)
            if subscription.obstacle is not None:
                self._give_up(subscription, subscription.obstacle)
            elif subscription.is_forked and part.to_offset >= applied:
                # No later record has to come first: with equal offsets, a repair would begin now.
                self._give_up(subscription, Obstacle.FORKED)

    def _merge_readers(self) -> None:
        for index, reader in enumerate(self._readers):
            for subscription in list(reader.subscriptions) if index and reader.positions else ():
                for older in self._readers[:index]:
                    position = older.positions.get(subscription.partition)
                    if (
                        position is not None
                        and 0 <= subscription.position - position < NEAR_RECORDS
                    ):
                        reader.subscriptions.remove(subscription)
                        older.subscriptions.append(subscription)
                        break
        self._stop_idle_readers()

    def _stop_idle_readers(self) -> None:
        for reader in [reader for reader in self._readers if not reader.subscriptions]:
            self._readers.remove(reader)
            if reader.task is not None:
                reader.task.cancel()

    async def _watch_for_missing(self) -> None:
        """Notice changes that we hold without their records: expired, or received as a snapshot.

        A later record would show the hole too, but an origin that is gone writes none.
        """
        suspects: set[tuple[Subscription, int]] = set()
        while True:
            await asyncio.sleep(CHECK_S)
            earlier, suspects = suspects, set()
            held = self._exchange.partitions.active
            for sub in [s for r in self._readers if r.positions for s in r.subscriptions]:
                if sub.partition not in held:
                    continue
                position, vector = self._exchange.partitions.get(sub.partition).applied()
                if sub.position >= position and sub.offset < vector.get(sub.origin, 0):
                    suspects.add((sub, sub.offset))  # once may be a record that is being applied
                    if (sub, sub.offset) in earlier:
                        self._give_up(sub, Obstacle.MISSING)

    def _give_up(self, subscription: Subscription, obstacle: Obstacle) -> None:
        self.unsubscribe(subscription.alias)
        self._on_obstacle(subscription, obstacle)
