"""Finds out what the files of the other processes in the consumer group select; see `sharing`."""

import asyncio
from collections.abc import Sequence
from typing import Final

import structlog

from connectors.log import Log
from schemas.errors import LogUnavailableError
from streams.mirror.rules.naming import target_name
from streams.mirror.sharing.selection import Copiers, Label, Selection, Worker, find_copiers
from streams.ownership.assignment import Colleague
from streams.settings_keys import SettingPrefix
from streams.settings_topic import SettingsView, save_setting

log = structlog.get_logger(__name__)

_SELECTIONS: Final = SettingPrefix.SELECTION


class Roster:
    """The processes of one group generation.

    Args:
        own: What this process's file selects.
        colleagues: All processes with a share, in the order of their shares.

    Attributes:
        is_uniform: All processes have the same file, so there is nothing to find out.
    """

    def __init__(
        self,
        log_: Log,
        view: SettingsView,
        own: Selection,
        colleagues: Sequence[Colleague] = (),
    ) -> None:
        self._log = log_
        self._view = view
        self._stored = view.table(_SELECTIONS)
        self._own = own
        self._labels = [(node, Label.among(roles)) for node, roles in colleagues]
        self.is_uniform = all(label.digest == own.digest for _, label in self._labels)
        self._workers: list[Worker] = []
        self._copiers: dict[tuple[str, str], Copiers] = {}
        self._loading = asyncio.Lock()

    @property
    def is_loaded(self) -> bool:
        """Whether the other methods can answer."""
        return self.is_uniform or bool(self._workers)

    async def load(self) -> None:
        """Publish our selection and read the others, unless that is done; raises LogError."""
        async with self._loading:
            if not self.is_loaded:
                selections = await self._read_selections()
                self._workers = [
                    Worker(node, label, selections[label.digest]) for node, label in self._labels
                ]

    def copiers(self, source: str, topic: str) -> Copiers:
        """Return who copies a topic; nobody until the files are known."""
        total = len(self._labels)
        if not self._workers:
            return Copiers(total, range(total) if self.is_uniform else ())
        if (key := (source, topic)) not in self._copiers:
            self._copiers[key] = find_copiers(self._workers, source, topic)
        return self._copiers[key]

    def may_fill(self, target: str, source: str, topic: str) -> bool:
        """Tell whether another process's file may mirror a topic under this name."""
        others = [w.selection for w in self._workers if w.selection is not self._own]
        return not self.is_loaded or any(
            ((rule := selection.rule_for(source, topic)) and target_name(rule, topic) == target)
            for selection in others
        )

    async def _read_selections(self) -> dict[str, Selection]:
        wanted = {label.digest: node for node, label in self._labels}
        selections = {self._own.digest: self._own}
        if wanted.keys() - selections.keys():
            await self._view.catch_up()
            for digest in (wanted.keys() & self._stored.keys()) - selections.keys():
                try:
                    selections[digest] = Selection.decode(self._stored[digest])
                except (TypeError, ValueError) as error:
                    log.warning("settings.unreadable", key=_SELECTIONS + digest, error=str(error))
            if self._own.digest not in self._stored:
                await save_setting(self._log, _SELECTIONS + self._own.digest, self._own.encoded)
        if unknown := wanted.keys() - selections.keys():
            node = wanted[min(unknown)]
            raise LogUnavailableError(f"{node} has another file, and has not yet stored its rules")
        return selections
