"""Bugs of flows and baselines that `tests.harness.simulated.flows` is known to find.

A bug that both ends share costs bytes only; these make them differ, or break what holds a flow
together.
"""

from typing import Final

from tests.harness.mutants.planting import Mutant

_ENCODER: Final = "transport.hde.flow:FlowEncoder"
_DECODER: Final = "transport.hde.flow:FlowDecoder"

FLOWING: Final = (
    Mutant(
        "what was decoded is not compared with its hash",
        "transport.hde.unit:check_raw",
        "or found.name != name",
        "or found.name < 0",
    ),
    Mutant(
        "a lost unit goes unnoticed",
        f"{_DECODER}.decode",
        "header.number != self._number",
        "header.number < 0",
    ),
    Mutant(
        "an epoch goes on behind a bad unit",
        f"{_DECODER}.decode",
        "epoch, self.epoch = self.epoch, -1",
        "epoch = self.epoch",
    ),
    Mutant(
        "baseline: one that was refused is named again",
        f"{_ENCODER}._begin",
        "self._base = content_hash(baseline) if baseline else 0",
        "self._base = content_hash(baseline) if baseline else getattr(self, '_base', 0)",
    ),
    Mutant(
        "baseline: the reading end does not begin with it",
        f"{_DECODER}._begin",
        "self._settings.window_log, baseline",
        "self._settings.window_log",
    ),
)
