"""What tables need to hold merged state."""

from collections.abc import Container
from typing import Any, Final

import faust
import structlog
from faust.web.apps.tables import TableKeyDetail

from connectors.log import Log
from dwcp.faust.models import MergedEntity
from schemas.errors import LogError
from schemas.partitioning import partition_of
from streams.topics import MERGED, TopicSettings, merged_spec

log = structlog.get_logger(__name__)

SIZE_LIMIT: Final = "max.message.bytes"
WRAPPING_BYTES: Final = 64 << 10  # what JSON adds to an entity's record


class EntityTable(faust.Table):  # type: ignore[misc] # faust is untyped
    """Has keys as `dwcp.merged` has them. With keys in JSON, /table/ would ask the wrong worker."""

    def _serializer_from_type(self, kind: Any) -> Any:
        return "raw" if kind is str else super()._serializer_from_type(kind)


class AnyKeyPage(TableKeyDetail):  # type: ignore[misc] # faust is untyped
    """Faust's own route matches no key with a brace."""

    view_name = "table-any-key"
    view_path = "/table/{name}/{key:[^/]+}/"


def drop_copies(app: Any, partitions: Container[int]) -> None:
    """Remove the entities of partitions of `dwcp.merged` that are about to be read from the start.

    Those that exist come again. The others may have no tombstone: it has expired, or has gone
    with an earlier topic. Values that an agent has derived stay, because nothing restores them.
    """
    for table in app.tables.values():
        if not isinstance(table, EntityTable):
            continue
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
