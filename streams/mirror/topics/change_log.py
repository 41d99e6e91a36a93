"""Logs and audits changes to the target cluster, before they are made."""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any, Final

import structlog

from connectors.log import Log
from schemas.changes import dump_text
from schemas.errors import LogError
from streams.audit import CONTENT_MAX, write_act
from streams.mirror.model.timing import wall_ms
from streams.mirror.topics.plan import Change

log = structlog.get_logger(__name__)

Audit = Callable[[str, Any], Awaitable[object]]
"""Appends an act with its content to the audit log; raises LogError."""

_FAILED_MAX: Final = 100_000


class ChangeLog:
    """Records a change once, however often Kafka refuses it."""

    def __init__(self, audit: Audit) -> None:
        self._audit = audit
        self._failed: set[str] = set()

    async def announce(self, changes: Iterable[Change]) -> None:
        """Audit changes; if that raises LogError, they must not be made."""
        await self._write("mirror change", [c for c in changes if repr(c) not in self._failed])

    async def conclude(self, made: Iterable[Change], failed: Sequence[Change]) -> None:
        """Log what was made, and take back in the audit log what was not."""
        retried = []
        for change in made:
            log.info("mirror.topic_changed", **change._asdict())
            if repr(change) in self._failed:
                self._failed.remove(repr(change))
                retried.append(change)
        news = [change for change in failed if repr(change) not in self._failed]
        if len(self._failed) < _FAILED_MAX:
            self._failed.update(map(repr, news))
        try:
            await self._write("mirror change", retried)
            await self._write("mirror change failed", news)
        except LogError as error:
            log.warning("mirror.not_audited", error=str(error))

    async def _write(self, act: str, changes: Sequence[Change]) -> None:
        entries: list[dict[str, Any]] = []
        size = 0
        for entry in map(Change._asdict, changes):
            entry_size = len(dump_text(entry)) + 1
            if entries and size + entry_size >= CONTENT_MAX:
                await self._audit(act, entries)
                entries, size = [], 0
            entries.append(entry)
            size += entry_size
        if entries:
            await self._audit(act, entries)


async def audit(log_: Log, region: str, node: str, act: str, content: Any) -> None:
    """Record in the region's audit log what a node's mirror does; raises LogError."""
    fields = {"node": node, "who": "mirror", "right": "Kafka", "act": act}
    await write_act(log_, region, wall_ms() / 1_000, fields, content)
