"""Logs and audits changes to the target cluster, before they are made."""

from collections.abc import Container, Iterable, Sequence
from typing import Any, Final

import structlog

from connectors.log import Log
from connectors.timing import wall_ms
from schemas.changes import dump_text
from schemas.errors import LogError
from streams.mirror.topics.plan import Change
from streams.security.audit import CONTENT_MAX, write_act

log = structlog.get_logger(__name__)

_FAILED_MAX: Final = 100_000


class ChangeLog:
    """Records a change once, however often Kafka refuses it."""

    def __init__(self, log_: Log, region: str, node: str) -> None:
        self._log = log_
        self._region = region
        self._node = node
        self._failed: set[str] = set()

    async def announce(self, changes: Iterable[Change]) -> None:
        """Audit changes; if that raises LogError, they must not be made."""
        await self._write("mirror change", [c for c in changes if repr(c) not in self._failed])

    async def conclude(self, changes: Sequence[Change], made: Container[tuple[str, str]]) -> None:
        """Log the changes whose topic and kind are in `made`; audit the others as failed."""
        retried = []
        for change in changes:
            if change[:2] in made:
                log.info("mirror.topic_changed", **change._asdict())
                if repr(change) in self._failed:
                    self._failed.remove(repr(change))
                    retried.append(change)
        news = [c for c in changes if c[:2] not in made and repr(c) not in self._failed]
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

    async def _audit(self, act: str, entries: list[dict[str, Any]]) -> None:
        fields = {"node": self._node, "who": "mirror", "right": "Kafka", "act": act}
        await write_act(self._log, self._region, wall_ms() / 1_000, fields, entries)
