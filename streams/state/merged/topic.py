"""A node's part in `dwcp.merged`: when it publishes, and what it prepares for a takeover."""

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, Final
from weakref import WeakKeyDictionary

import structlog

from connectors.log import TopicSpec
from connectors.retries import describe
from schemas.access_errors import KafkaAccessError
from schemas.errors import DwcpError, LogError, TopicMismatchError
from streams.monitoring.problems import OWN_KAFKA, Problem, ProblemKind, Severity
from streams.ownership.assignment import MERGED_TOPIC, Assignment
from streams.security.kafka_access import group_of, merged_grant
from streams.state.crdt.partition import PartitionState
from streams.state.merged.comparison import Comparison
from streams.state.merged.entities import EntityOutput
from streams.state.merged.publishers import Publishers
from streams.state.merged.records import encode_value
from streams.state.merged.status import PublishingStatus
from streams.state.partitions.owning.manager import PartitionManager
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.records.own_schemas import OwnSchemas
from streams.topics import MERGED

log = structlog.get_logger(__name__)

_NOT_AGREED: Final = (
    f"{MERGED} is not written while a node of the region has it off, as 0.8.0 has by default"
)
_TO_AGREE: Final = "finish the upgrade, or give all nodes the same `state.merged_topic`"


class MergedTopic:
    """Publishes a node's announced partitions, while all nodes of the region have it on.

    Args:
        manager: Has the partitions.
        fail: Told of a bug.
        framing: Has the schema id, if records begin with one.
        client: The settings of the node's Kafka client, for the command that grants it the topic.
    """

    def __init__(
        self,
        manager: PartitionManager,
        fail: Callable[[BaseException], None],
        framing: OwnSchemas | None,
        client: Mapping[str, Any],
    ) -> None:
        self._manager = manager
        self._log = manager.context.log
        self._framing = framing
        self._encode = framing.frame_merged if framing else encode_value
        self._fail = fail
        self._grant = merged_grant(client)
        self._publishers: Publishers | None = None
        self._is_agreed = False
        self._prepared: WeakKeyDictionary[PartitionState, Comparison] = WeakKeyDictionary()
        manager.preloads.preparations.append(self._prepare)

    async def start(self, spec: TopicSpec, fetch_round_s: float) -> None:
        """Turn it on, and create the topic before a consumer's broker does, with its defaults."""
        try:
            existing = await self._log.describe_topics([MERGED])
            # Only the publishers can tell whether one with another count is ours.
            fits = all(topic.partition_count == spec.partition_count for topic in existing)
            for warning in await self._log.create_topics([spec]) if fits else ():
                log.warning("topic.weaker", text=warning)
        except DwcpError as error:  # the publishers try again, and report it
            log.warning("merged.failed", error=str(error))
        id_prefix = f"{group_of(self._manager.view.region)}-merged-"
        self._publishers = Publishers(self._log, spec, id_prefix, fetch_round_s, self._fail)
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
        publishers, self._publishers = self._publishers, None
        if publishers is not None:
            await publishers.close()

    def problems(self) -> Iterator[Problem]:
        """Say why the topic is behind or incomplete."""
        if (status := self.to_json()) is None:
            return
        problem = partial(Problem, "state", ProblemKind.MERGED_TOPIC)
        if _NOT_AGREED in status["troubles"]:
            # Nobody relies on a topic that was never written, and an upgrade ends that by itself.
            is_stale = any(owned.notes.merged.reserved for owned in self._manager.active.values())
            yield problem(
                Severity.DEGRADED if is_stale else Severity.WARNING, _NOT_AGREED, _TO_AGREE
            )
        elif refusal := self._refusal():
            remedy = f"run {self._grant}" if isinstance(refusal, KafkaAccessError) else ""
            yield problem(
                Severity.DEGRADED, f"{MERGED} is not written: {describe(refusal)}", remedy
            )
        else:
            for trouble in status["troubles"]:
                yield problem(Severity.DEGRADED, trouble, needs=(OWN_KAFKA,))

    def to_json(self) -> PublishingStatus | None:
        """Return the status of this node's partitions; None if the topic is off."""
        if self._publishers is None:
            return None
        status = self._publishers.status(self._manager.announced)
        if self._manager.announced and not self._is_agreed:
            status["troubles"].append(_NOT_AGREED)
        return status

    def left_out(self) -> Iterator[tuple[str, str | None, str]]:
        """Yield id, type and reason for each key that is not written; a stranger's has no type."""
        for publisher in self._publishers.by_partition.values() if self._publishers else ():
            for entity_id, why in publisher.left_out.items():
                entity = publisher.owned.state.read(entity_id)
                yield entity_id, None if entity is None else entity.entity_type, why

    def follow_partitions(self) -> None:
        """Start and stop publishers, after the announced partitions have changed."""
        if self._publishers is not None:
            announced = self._manager.announced if self._is_agreed else ()
            wanted = {p: owned for p, owned in self._manager.active.items() if p in announced}
            self._publishers.follow(wanted, self._output_of)

    def _refusal(self) -> BaseException | None:
        """Return an error that is about the whole topic, and so stops every partition."""
        for publisher in self._publishers.by_partition.values() if self._publishers else ():
            error = publisher.retries.error
            if isinstance(error, KafkaAccessError | TopicMismatchError) and MERGED in str(error):
                return error
        return None

    def _output_of(self, owned: OwnedPartition) -> EntityOutput:
        prepared = self._prepared.pop(owned.state, None)
        view, encryption = self._manager.view, self._manager.context.encryption
        return EntityOutput(self._log, owned, view, self._framing, prepared, encryption)

    async def _prepare(self, state: PartitionState) -> None:
        """Compare a preloaded partition with the topic; raises `LogError`."""
        if self._publishers is None or not self._is_agreed:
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
