"""Plans and runs the parts of a failover or failback, so that a refusal of one stops no other."""

import asyncio
import contextlib
from collections.abc import Callable, Iterator, Mapping
from typing import Protocol

from dwcp.client.recovery.report import Outcome, PartReport, RecoveryReport
from schemas.errors import ConfigError, DwcpError
from streams.federation.failovers import PartName


class PartMove(Protocol):
    """Moves one part, and keeps its `report` up to date. Both steps raise DwcpError."""

    report: PartReport
    is_due: bool
    """Whether the plan has found work for `run`, perhaps beside problems."""

    async def plan(self) -> None:
        """Find out what is to do, and save what is stranded. It changes no region."""

    async def run(self) -> None:
        """Do all that is not refused."""


class Recovery:
    """One command: `plan`, then `run`. A ConfigError, such as for a file, ends it as a whole."""

    def __init__(self, source: str, target: str, moves: Mapping[PartName, PartMove]) -> None:
        self.warnings: list[str] = []
        self._source = source
        self._target = target
        self._moves = moves

    @property
    def report(self) -> RecoveryReport:
        """The plan, and what has become of it so far."""
        parts = {part: move.report for part, move in self._moves.items()}
        return RecoveryReport(
            source=self._source, target=self._target, warnings=self.warnings, parts=parts
        )

    @property
    def is_due(self) -> bool:
        """Whether `run` would change anything."""
        return any(move.is_due for move in self._moves.values())

    async def plan(self, *, is_concurrent: bool) -> None:
        """Plan all parts; at the same time if each would wait for a silent region."""
        if is_concurrent:
            await asyncio.gather(*map(_plan, self._moves.values()))
            return
        for move in self._moves.values():
            await _plan(move)

    async def run(self, on_end: Callable[[PartName, PartReport], None] = lambda *_: None) -> None:
        """Run the parts in their order."""
        for part, move in self._moves.items():
            if move.is_due:
                with _as_refusal(move):
                    await move.run()
                    move.report.finish()
            on_end(part, move.report)


async def _plan(move: PartMove) -> None:
    with _as_refusal(move):
        await move.plan()
    if move.is_due and move.report.outcome is Outcome.NOTHING:
        move.report.outcome = Outcome.PLANNED


@contextlib.contextmanager
def _as_refusal(move: PartMove) -> Iterator[None]:
    try:
        yield
    except ConfigError:
        raise
    except DwcpError as error:
        move.is_due = False
        move.report.refuse(str(error))
