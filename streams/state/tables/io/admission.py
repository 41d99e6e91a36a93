"""Decides whether a key-space is free for a table. Each partition's owner stores its verdict."""

import asyncio
from collections.abc import Collection
from typing import Final

from connectors.timing import now_s
from schemas.errors import NotYetError
from streams.settings_keys import SettingPrefix
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.tables.io.context import TableContext
from streams.state.tables.rows import row_type_of

PREFIX: Final = SettingPrefix.TABLE_VERDICT
RECHECK_S: Final = 10.0  # after a refusal
SETTLE_S: Final = 5.0  # for an open transaction; then the next round tries again


class Admission:
    """The verdicts of a region. They last until their table is removed."""

    def __init__(self, context: TableContext) -> None:
        self._context = context
        self._verdicts = context.settings.table(PREFIX)  # a refusal, or the empty text
        self._checked_s: dict[str, float] = {}

    def is_admitted(self, topic: str) -> bool:
        """Tell whether every partition has been found free, and this node's file agrees."""
        is_free = all(verdict == "" for verdict in self._verdicts_of(topic))
        return is_free and not self._context.key_space_refusal(topic)

    def refusal(self, topic: str) -> str:
        """Return why a table cannot start; empty if no reason is known."""
        refusals = (str(verdict) for verdict in self._verdicts_of(topic) if verdict)
        return self._context.key_space_refusal(topic) or next(refusals, "")

    async def preview(self, topic: str) -> dict[int, str]:
        """Return our partitions' verdicts on a topic, and store none; raises `DwcpError`."""
        return {n: await self._verdict(topic, owned) for n, owned in self._context.held.items()}

    async def forget(self, topic: str) -> None:
        """Have a topic judged anew, since its verdicts may be old; raises `LogError`."""
        names = [name for name in self._verdicts if name.rpartition("/")[0] == topic]
        await self._context.settings.delete([PREFIX + name for name in names])

    async def judge(self, topics: Collection[str]) -> None:
        """Store our partitions' verdicts on these tables, and drop others; raises `DwcpError`."""
        held, settings = self._context.held, self._context.settings
        wanted = {f"{topic}/{n}": (topic, owned) for topic in topics for n, owned in held.items()}
        numbers = {str(number) for number in held}
        ours = (name for name in self._verdicts if name.rpartition("/")[2] in numbers)
        await settings.delete([PREFIX + name for name in ours if name not in wanted])
        self._checked_s = {
            name: checked_s
            for name, checked_s in self._checked_s.items()
            if name in wanted and now_s() < checked_s + RECHECK_S
        }
        verdicts = {}
        for name, (topic, owned) in wanted.items():
            stored = self._verdicts.get(name)
            if stored is None or (stored and name not in self._checked_s):
                self._checked_s[name] = now_s()
                if (verdict := await self._verdict(topic, owned)) != stored:
                    verdicts[PREFIX + name] = verdict
        await settings.save(verdicts)

    def _verdicts_of(self, topic: str) -> list[object]:
        count = self._context.manager.view.store.partition_count
        return [self._verdicts.get(f"{topic}/{number}") for number in range(count)]

    async def _verdict(self, topic: str, owned: OwnedPartition) -> str:
        if refusal := self._context.key_space_refusal(topic):
            return refusal
        try:
            async with asyncio.timeout(SETTLE_S):
                await owned.settle(with_amendments=False)
        except TimeoutError:
            raise NotYetError(f"partition {owned.number} has an open transaction") from None
        prefix, state = f"{topic}/", owned.state
        for entity_id in (key for key in state.entities if key.startswith(prefix)):
            entity = state.read(entity_id)
            if entity is not None and entity.exists and row_type_of(entity.entity_type) is None:
                return (
                    f"the key-space {topic} has entities that no table wrote, and rows would "
                    f"overwrite them: see `dwcp state dump --prefix {prefix}`, and delete or move "
                    "them"
                )
        return ""
