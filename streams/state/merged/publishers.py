"""A node's publishers of one topic, one for each partition that it holds, and their status."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from connectors.log import Log, TopicSpec
from connectors.shared_transactions import SharedTransactions
from connectors.supervisor import Fail, in_module, vital
from streams.state.merged.output import Output
from streams.state.merged.publisher import MergedPublisher, Publishing
from streams.state.merged.rounds import Rounds
from streams.state.merged.status import PublishingStatus
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.snapshots.naming import name_by_last_write

BEHIND_S: Final = 30.0  # from then on, a delay is trouble
READS_MAX: Final = 2  # partitions that are compared with the topic at once


class Publishers:
    """Runs until `close`.

    Args:
        log_: The region's Kafka.
        spec: The topic.
        id_prefix: Of its transactional ids.
        fetch_round_s: Time between the node's fetches.
        fail: Told of a bug, after which the topic would go stale unnoticed.
    """

    def __init__(
        self, log_: Log, spec: TopicSpec, id_prefix: str, fetch_round_s: float, fail: Fail
    ) -> None:
        shared_ids = f"{id_prefix}shared-"
        transactions = SharedTransactions(log_, spec.name, spec.partition_count, shared_ids)
        rounds = Rounds(log_, spec.name, fetch_round_s)
        reading = asyncio.Semaphore(READS_MAX)
        self._shared = Publishing(log_, spec, id_prefix, rounds, transactions, reading)
        self._fail = fail
        self._running: dict[int, tuple[MergedPublisher, asyncio.Task[None]]] = {}
        self._tasks: set[asyncio.Task[None]] = set()  # also those that are ending

    @property
    def by_partition(self) -> dict[int, MergedPublisher]:
        """Those that run, in order."""
        return {number: publisher for number, (publisher, _) in sorted(self._running.items())}

    def follow(
        self, wanted: Mapping[int, OwnedPartition], output_of: Callable[[OwnedPartition], Output]
    ) -> None:
        """Publish these partitions, and no others."""
        for number, (publisher, task) in [*self._running.items()]:
            if wanted.get(number) is not publisher.owned:
                task.cancel()
                del self._running[number]
        for number, owned in wanted.items():
            if number not in self._running:
                publisher = MergedPublisher(self._shared, owned, output_of(owned))
                self._running[number] = (publisher, self._spawn(publisher.run))

    async def close(self) -> None:
        """Stop them all; the next owners write what is missing."""
        self._running.clear()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._shared.transactions.close()

    def status(self, held: frozenset[int]) -> PublishingStatus:
        """Return the status of the partitions that the node holds."""
        publishers = self.by_partition
        now_s = asyncio.get_running_loop().time()
        behind_s = {
            number: now_s - publisher.behind_since_s
            for number, publisher in publishers.items()
            if publisher.behind_since_s is not None
        }
        troubles = [
            f"{self._shared.spec.name}/{number} {trouble}"
            for number, publisher in publishers.items()
            if (trouble := _trouble(publisher, behind_s.get(number, 0.0)))
        ]
        filled = [number for number, publisher in publishers.items() if publisher.is_filled]
        return {
            "publishing": filled,
            "waiting": sorted(held.difference(filled)),
            "behind_s": round(max(behind_s.values(), default=0.0), 3),
            "left_out": sum(len(publisher.left_out) for publisher in publishers.values()),
            "written": self._shared.written,
            "troubles": troubles,
        }

    def _spawn(self, work: Callable[[], Awaitable[None]]) -> "asyncio.Task[None]":
        with in_module("state"):
            task = asyncio.create_task(self._publish(work))
        task.add_done_callback(self._tasks.discard)
        self._tasks.add(task)
        return task

    async def _publish(self, work: Callable[[], Awaitable[None]]) -> None:
        with vital(self._fail):
            await work()


def _trouble(publisher: MergedPublisher, behind_s: float) -> str:
    if publisher.retries.trouble:
        return f"is not written: {publisher.retries.trouble}"
    if publisher.misplaced is not None:
        return (
            f"cannot mend partition {publisher.misplaced}, where another producer has put a key "
            "that belongs elsewhere: stop the consumers and delete the topic, which is filled again"
        )
    for entity_id, why in () if publisher.output.is_waiting else publisher.left_out.items():
        name = name_by_last_write(publisher.owned.state.read(entity_id), publisher.owned.number)
        return f"is outdated (entities: {len(publisher.left_out):,}): {name} {why}"
    if cause := publisher.repairs.trouble(asyncio.get_running_loop().time()):
        return f"is published again and again, because {cause}"
    if behind_s > BEHIND_S:
        return f"is {behind_s:.0f} s behind" if publisher.is_filled else "is being filled"
    return ""
