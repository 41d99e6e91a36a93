"""Ways out of a region without their gate. The simulation of marks has to find what leaks."""

from dataclasses import replace
from typing import Final

from tests.harness.mutants.gate_mutants import UNGATED
from tests.harness.mutants.planting import Mutant

_GATES: Final = {mutant.name: mutant for mutant in UNGATED}
_GATE_BY_LEAK: Final = {
    "leak: the own log is sent whole": "gate: the own log",
    "leak: a forwarder passes on all that it has": "gate: a forwarded log",
    "leak: a state transfer gives entities whole": "gate: a state transfer",
    "leak: a baseline is trained on any record": "gate: a baseline",
    "leak: the mirror's source sends any topic": "gate: fetch on a link or tunnel",
    "leak: another region's request is answered unchecked": "gate: an answer over HTTP",
}

LEAKING: Final = (
    *(replace(_GATES[gate], name=leak) for leak, gate in _GATE_BY_LEAK.items()),
    Mutant(
        "leak: only one node's file binds a region",
        "streams.security.announcements:strictest_of",
        "Restrictions.strictest,",
        "lambda _, last: last,",
    ),
)
