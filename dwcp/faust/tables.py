"""What tables need to hold merged state."""

from collections.abc import Container, Mapping
from typing import Any, Final

import faust
import structlog
from faust.agents import current_agent
from faust.web.apps.tables import TableKeyDetail

from connectors.log import Log
from dwcp.faust.models import MergedEntity, MergedSchema
from schemas.errors import LogError, TopicMismatchError, UnknownPartitionError
from schemas.partitioning import partition_of
from streams.topics import MERGED, SERVICE_LOGS, TopicSettings, merged_spec

log = structlog.get_logger(__name__)

SIZE_LIMIT: Final = "max.message.bytes"
WRAPPING_BYTES: Final = 64 << 10  # what JSON adds to an entity's record
RETRY_S: Final = 2.0


class EntityTable(faust.Table):  # type: ignore[misc] # faust is untyped
    """Has keys as `dwcp.merged` has them. With keys in JSON, /table/ would ask the wrong worker.

    Attributes:
        sources: `dwcp.merged`, and any other topic whose events have changed the table.
        writers: The agents that have changed it.
    """

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.sources = {MERGED}
        self.writers: set[Any] = set()
        self._given_count: int | None = options.get("partitions")

    def __delitem__(self, key: Any) -> None:
        """An absent key is no error, because an entity can have several tombstones in a row."""
        if key in self:
            super().__delitem__(key)

    @property
    def related_topics(self) -> set[str]:
        """Its changelog, and the topics that may fill it."""
        if self._given_count is None:
            return {self.changelog_topic_name, MERGED}
        read = {name for channel in self.app.topics if channel.acks for name in channel.topics}
        return {self.changelog_topic_name, *read}

    @property
    def may_copy_other_topic(self) -> bool:
        """Whether it was given `partitions`, and the app reads entities from another topic."""
        return self._given_count is not None and any(
            channel.acks
            and MERGED not in channel.topics
            and (channel.value_type is MergedEntity or isinstance(channel.schema, MergedSchema))
            for channel in self.app.topics
        )

    async def on_start(self) -> None:
        """Settle the partition count before Faust creates the changelog."""
        while not self.should_stop:
            counts = await self.app.consumer.partition_counts(self.related_topics)
            count = counts.get(self.changelog_topic_name) or self._given_count or counts.get(MERGED)
            if count:
                self.partitions = self.changelog_topic.partitions = count
                if error := self.mismatch(counts):
                    await self.app.crash(error)
                else:
                    await super().on_start()
                return
            self.log.warning("Waiting for %s: start a node, or see `dwcp status`", MERGED)
            await self.sleep(RETRY_S)

    def mismatch(self, counts: Mapping[str, int | None]) -> TopicMismatchError | None:
        """Return why no topic can fill the table, given the partition counts of related topics."""
        changelog = self.changelog_topic_name
        topics = self.related_topics - {changelog}
        if MERGED not in topics or any(self._may_fit(name, counts.get(name)) for name in topics):
            return None
        remedies = ["leave out `partitions`"] if self._given_count else []
        if counts.get(changelog):
            remedies.append(
                f"stop all workers, delete {changelog}, and reset the group {self.app.conf.id} to "
                f"the earliest offsets of {MERGED}, which fills the table again"
            )
        return TopicMismatchError(
            f"table {self.name} has {self.partitions} partitions, but {MERGED} has "
            f"{counts[MERGED]}: {'; '.join(remedies)}"
        )

    def partition_for_key(self, key: Any) -> Any:
        """Faust calls this at each change."""
        if event := faust.current_event():
            self.sources.add(event.message.topic)
            self.writers.add(current_agent())
        return super().partition_for_key(key)

    def _may_fit(self, topic: str, count: int | None) -> bool:
        """A missing topic may come with any count, but a service log always has one partition."""
        if SERVICE_LOGS in topic:
            count = 1
        return not count or count == self.partitions

    def _serializer_from_type(self, kind: Any) -> Any:
        return "raw" if kind is str else super()._serializer_from_type(kind)


class AnyKeyPage(TableKeyDetail):  # type: ignore[misc] # faust is untyped
    """Faust's own route matches no key with a brace."""

    view_name = "table-any-key"
    view_path = "/table/{name}/{key:[^/]+}/"


def entity_tables(app: Any) -> list[EntityTable]:
    """Return the tables that `App.entity_table` has made."""
    return [table for table in app.tables.values() if isinstance(table, EntityTable)]


def drop_copies(app: Any, partitions: Container[int]) -> None:
    """Remove the entities of partitions of `dwcp.merged` that are about to be read from the start.

    Those that exist come again. The others may have no tombstone: it has expired, or has gone
    with an earlier topic. Values that an agent has derived stay, because nothing restores them.
    """
    for table in entity_tables(app):
        fits = app.consumer.topic_partitions(MERGED) in (None, 0, table.partitions)
        if not fits or table.may_copy_other_topic:
            continue  # another topic's entities would not come again
        copies = [
            key
            for key, value in table.items()
            if isinstance(value, MergedEntity) and value.entity_id == key
        ]
        for key in copies:
            if (partition := partition_of(key, table.partitions)) in partitions:
                table.send_changelog(partition, key, None, value_serializer="raw")
                del table.data[key]


async def widen_changelog(kafka: Log, changelog: str) -> None:
    """Let a changelog take any record of `dwcp.merged`. Without the permission, warn."""
    limit = int(merged_spec(TopicSettings()).settings[SIZE_LIMIT])
    try:
        described = await kafka.inspect_topics([MERGED, changelog])
        failure = described.get(changelog)
        if isinstance(failure, LogError) and not isinstance(failure, UnknownPartitionError):
            raise failure  # its limit may be higher than ours
        limits = {
            name: int(topic.effective_settings.get(SIZE_LIMIT, 0))
            for name, topic in described.items()
            if not isinstance(topic, LogError)
        }
        limit = limits.get(MERGED) or limit
        for wanted in (limit + WRAPPING_BYTES, limit):  # a managed service may allow no more
            if limits.get(changelog, 0) >= wanted:
                return
            refused = await kafka.alter_topic_settings(changelog, {SIZE_LIMIT: str(wanted)})
            if not refused:
                return
        reason = refused[SIZE_LIMIT]
    except LogError as error:
        reason = str(error)
    remedy = f"set {SIZE_LIMIT} to {limit + WRAPPING_BYTES}, or a large entity ends the worker"
    log.warning("changelog.limited", topic=changelog, reason=reason, remedy=remedy)
