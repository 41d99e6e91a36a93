"""Bugs of flows, `delta` and baselines that `tests.harness.simulated.flows` is known to find.

A bug that both ends share costs bytes only; these make them differ, or break what holds a flow
together.
"""

from typing import Final

from tests.harness.mutants.planting import Mutant

_ENCODER: Final = "transport.hde.flow:FlowEncoder"
_DECODER: Final = "transport.hde.flow:FlowDecoder"
_DELTA: Final = "transport.hde.delta"
_MEMORY: Final = "transport.hde.memory:Memory"

FLOWING: Final = (
    Mutant(
        "delta: the reading end forgets nothing",
        f"{_DELTA}:DeltaDecoder.decode",
        "self.memory.end_unit()",
        "pass",
    ),
    Mutant(
        "delta: what is forgotten stays counted",
        f"{_MEMORY}.end_unit",
        "self.size_bytes -= entity.size_bytes",
        "pass",
    ),
    Mutant(
        "delta: the reading end gives new texts no number",
        f"{_DELTA}:_Reader._known",
        "self._memory.add_text(text)",
        "pass",
    ),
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
