"""Reads the last setting from time to time, so that health can say why a node cannot.

The view's follower retries for ever, and meanwhile the node goes by outdated rules. Each read opens
a new connection, so it also shows a refused login or an unreachable broker. Now and then it reads
the whole topic, because a damaged record would keep the node from starting again.
"""

import asyncio
import itertools
from collections.abc import Iterator
from typing import Final

from connectors.records import records_until
from connectors.retries import PAUSE_MAX_S
from schemas.errors import LogError
from streams import topics
from streams.monitoring.problems import OWN_KAFKA, Problem, ProblemKind, Severity
from streams.settings_topic import SettingsView

INTERVAL_S: Final = 15.0
TIMEOUT_S: Final = 30.0
ROUNDS_PER_WHOLE_READ: Final = 20


class SettingsProbe:
    """`trouble` says why the last read failed; it is empty after a good one."""

    def __init__(self, view: SettingsView) -> None:
        self.trouble = ""
        self._view = view

    def problems(self) -> Iterator[Problem]:
        """Say why the last read failed."""
        if self.trouble:
            kind = ProblemKind.KAFKA_UNREADABLE
            yield Problem("kafka", kind, Severity.DEGRADED, self.trouble, breaks=(OWN_KAFKA,))

    async def run(self) -> None:
        """Read until cancelled. It begins with a wait, because a node reads them as it starts."""
        for number in itertools.count(1):
            await asyncio.sleep(PAUSE_MAX_S if self.trouble else INTERVAL_S)
            is_whole = bool(self.trouble) or number % ROUNDS_PER_WHOLE_READ == 0
            try:
                async with asyncio.timeout(TIMEOUT_S):
                    await self._read(is_whole=is_whole)
            except LogError as error:
                self.trouble = f"{error.reason}: {topics.SETTINGS} cannot be read: {error}"
            except TimeoutError:
                self.trouble = f"{topics.SETTINGS} could not be read within {TIMEOUT_S:g} s"
            else:
                self.trouble = ""

    async def _read(self, *, is_whole: bool) -> None:
        view = self._view
        await view.catch_up()
        end = view.next_offset
        start = (await view.log.start_offsets(topics.SETTINGS))[0]
        first = start if is_whole else max(start, end - 1)
        async for _ in records_until(view.log, topics.SETTINGS, {0: first}, {0: end}):
            pass
