"""A node's part in `dwcp.merged`: a publisher for each partition that it holds, and its status."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from typing import Any, Final
from weakref import WeakKeyDictionary

import structlog

from connectors.log import TopicSpec
from connectors.shared_transactions import SharedTransactions
from connectors.supervisor import in_module, vital
from schemas.errors import DwcpError, LogError
from streams.monitoring.problems import Problem, ProblemKind, Severity
from streams.ownership.assignment import MERGED_TOPIC, Assignment
from streams.state.crdt.partition import PartitionState
from streams.state.merged.comparison import Comparison
from streams.state.merged.publisher import MergedPublisher, Publishing, id_prefix
from streams.state.merged.records import encode_value
from streams.state.merged.rounds import Rounds
from streams.state.partitions.manager import PartitionManager
from streams.state.records.own_schemas import OwnSchemas
from streams.topics import MERGED, STATE

log = structlog.get_logger(__name__)

BEHIND_S: Final = 30.0  # from then on, a delay is trouble
READS_MAX: Final = 2  # partitions that are compared with the topic at once


class MergedTopic:
    """Publishes a node's announced partitions, while all nodes of the region have it on."""

    def __init__(
        self,
        manager: PartitionManager,
        fail: Callable[[BaseException], None],
        framing: OwnSchemas | None = None,
    ) -> None:
        self._manager = manager
        self._log = manager.context.log
        self._framing = framing
        self._encode = framing.frame_merged if framing else encode_value
        self._fail = fail
        self._shared: Publishing | None = None
        self._rounds: asyncio.Task[None] | None = None
        self._is_agreed = False
        self._running: dict[int, tuple[MergedPublisher, asyncio.Task[None]]] = {}
        self._tasks: set[asyncio.Task[None]] = set()  # also those that are ending
        self._prepared: WeakKeyDictionary[PartitionState, Comparison] = WeakKeyDictionary()
        manager.preloads.preparations.append(self._prepare)

    async def start(self, spec: TopicSpec, fetch_round_s: float) -> None:
        """Turn it on, and create the topic before a consumer's broker does, with its defaults."""
        reading = asyncio.Semaphore(READS_MAX)
        view = self._manager.view
        prefix = f"{id_prefix(view.region)}shared-"
        transactions = SharedTransactions(self._log, MERGED, spec.partition_count, prefix)
        rounds = Rounds(self._log, fetch_round_s)
        self._shared = Publishing(
            view, self._log, spec, rounds, transactions, reading, self._encode, self._framing
        )
        try:
            existing = await self._log.describe_topics([MERGED])
            # Only the publishers can tell whether one with another count is ours.
            fits = all(topic.partition_count == spec.partition_count for topic in existing)
            for warning in await self._log.create_topics([spec]) if fits else ():
                log.warning("topic.weaker", text=warning)
        except DwcpError as error:  # the publishers try again, and report it
            log.warning("merged.failed", error=str(error))
        self._rounds = self._spawn(rounds.run)
        self.follow_partitions()

    def assign(self, assignment: Assignment) -> None:
        """Learn whether all nodes of the region have it on."""
        self._is_agreed = MERGED_TOPIC in assignment.capabilities
        while self._prepared and not self._is_agreed:
            state, comparison = self._prepared.popitem()
            state.listeners.remove(comparison.doubt)
        self.follow_partitions()

    async def close(self) -> None:
        """Stop all publishers; the next owners write what is missing."""
        self._is_agreed = False
        self.follow_partitions()
        shared, self._shared = self._shared, None
        if self._rounds is not None:
            self._rounds.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        if shared is not None:
            await shared.transactions.close()

    def problems(self) -> Iterator[Problem]:
        """Say why the topic is behind or incomplete."""
        status = self.to_json()
        for trouble in status["troubles"] if status else ():
            yield Problem("state", ProblemKind.MERGED_TOPIC, Severity.DEGRADED, trouble)

    def to_json(self) -> dict[str, Any] | None:
        """Return the status of this node's partitions; None if the topic is off."""
        if self._shared is None:
            return None
        publishers = {p: publisher for p, (publisher, _) in sorted(self._running.items())}
        now_s = asyncio.get_running_loop().time()
        behind_s = {
            p: now_s - publisher.behind_since_s
            for p, publisher in publishers.items()
            if publisher.behind_since_s is not None
        }
        troubles = [
            f"{MERGED}/{p} {trouble}"
            for p, publisher in publishers.items()
            if (trouble := _trouble(publisher, behind_s.get(p, 0.0)))
        ]
        if self._manager.announced and not self._is_agreed:
            troubles.append(
                f"{MERGED} is not written until every node of the region is upgraded and has "
                "state.merged_topic on"
            )
        filled = [p for p, publisher in publishers.items() if publisher.is_filled]
        return {
            "publishing": filled,
            "waiting": sorted(self._manager.announced.difference(filled)),
            "behind_s": round(max(behind_s.values(), default=0.0), 3),
            "left_out": sum(len(publisher.left_out) for publisher in publishers.values()),
            "written": self._shared.written,
            "troubles": troubles,
        }

    def follow_partitions(self) -> None:
        """Start and stop publishers, after the announced partitions have changed."""
        if self._shared is None:
            return
        announced = self._manager.announced if self._is_agreed else ()
        wanted = {p: owned for p, owned in self._manager.active.items() if p in announced}
        for partition, (publisher, task) in [*self._running.items()]:
            if wanted.get(partition) is not publisher.owned:
                task.cancel()
                del self._running[partition]
        for partition, owned in wanted.items():
            if partition not in self._running:
                prepared = self._prepared.pop(owned.state, None)
                publisher = MergedPublisher(self._shared, owned, prepared)
                self._running[partition] = (publisher, self._spawn(publisher.run))

    async def _prepare(self, state: PartitionState) -> None:
        """Compare a preloaded partition with the topic; raises `LogError`."""
        if self._shared is None or not self._is_agreed:
            return
        tp = (MERGED, state.partition)
        topic_ids = await self._log.topic_ids([MERGED])
        bounds = (await self._log.partition_offsets([tp]))[tp]
        if isinstance(bounds, LogError):
            raise bounds
        schema_id = self._framing.merged_id if self._framing else None
        if self._framing and schema_id is None:
            return
        comparison = Comparison(state, topic_ids[MERGED], bounds, schema_id)
        state.listeners.append(comparison.doubt)
        self._prepared[state] = comparison
        await comparison.read(self._log, bounds.last_stable_offset)
        await comparison.outdated_ids(state, self._manager.view.merges, self._encode)

    def _spawn(self, work: Callable[[], Awaitable[None]]) -> "asyncio.Task[None]":
        with in_module("state"):
            task = asyncio.create_task(self._publish(work))
        task.add_done_callback(self._tasks.discard)
        self._tasks.add(task)
        return task

    async def _publish(self, work: Callable[[], Awaitable[None]]) -> None:
        with vital(self._fail):  # after a bug of ours, the topic would go stale unnoticed
            await work()


def _name_by_last_write(publisher: MergedPublisher, entity_id: str) -> str:
    """Let an operator find an entity without its id, which health must not show."""
    entity = publisher.owned.state.read(entity_id)
    if entity is None or (newest := entity.newest) is None:
        return "a key"
    place = f"{STATE}/{publisher.owned.number} in {newest.region}"
    return f"the entity written at offset {newest.offset} of {place}"


def _trouble(publisher: MergedPublisher, behind_s: float) -> str:
    if publisher.retries.trouble:
        return f"is not written: {publisher.retries.trouble}"
    for entity_id, why in publisher.left_out.items():
        name = _name_by_last_write(publisher, entity_id)
        return f"is outdated (entities: {len(publisher.left_out):,}): {name} {why}"
    if behind_s > BEHIND_S:
        return f"is {behind_s:.0f} s behind" if publisher.is_filled else "is being filled"
    return ""
