"""Failovers of a service log against a model, and bugs that this is known to find."""

import pytest

from tests.harness.mutants.planting import Mutant, killers
from tests.harness.oracles.service_log import BrokenPromiseError
from tests.harness.simulated.service_logs.schedule import run_schedule


def known_limit(promise, reason):
    error = pytest.RaisesExc(BrokenPromiseError, match=promise)
    return pytest.mark.xfail(raises=error, reason=reason, strict=True)


# See "Stranded entries" in docs/recovery/consensus.md.
HIDDEN_OVERWRITE = known_limit(
    "stranded ranges are exact",
    "an entry was overwritten only inside a snapshot, so the stranded range begins too late",
)
# A trim passed a target that was away. The records after that gap might be stranded, so they stay.
RECORDS_AFTER_GAP = known_limit(
    "topics are trimmed", "a copy of a former origin's topic cannot judge its records after a gap"
)
# Which seeds meet a limit depends on PYTHONHASHSEED, which make sets.
LIMITS = {10: HIDDEN_OVERWRITE, 111: HIDDEN_OVERWRITE, 153: RECORDS_AFTER_GAP}
SEEDS = range(200)
MUTANTS = (
    Mutant(
        "a region stores no later epoch of another",
        "streams.service_logs.io.settings:LogSettings.merge",
        "told.epoch > known.epoch",
        "told.epoch > known.epoch and (not known.epoch or sender == self._region)",
    ),
    Mutant(
        "a trim deletes entries above the snapshot",
        "streams.service_logs.history:History._cut_place",
        "min(needed)",
        "needed[0]",
    ),
    Mutant(
        "a stranded tail lacks its last entry",
        "streams.service_logs.history:History.stranded",
        "range(first, last + 1)",
        "range(first, last)",
    ),
    Mutant(
        "a trim deletes a stranded tail",
        "streams.service_logs.history:History.remnant",
        "self._last_shared_index(successor)",
        "self.index.last_index",
    ),
    Mutant(
        "a former origin's topic is not trimmed",
        "streams.service_logs.history:History.remnant",
        "self.epoch < successor.epoch",
        "False",
    ),
)


@pytest.mark.parametrize("seed", [pytest.param(seed, marks=LIMITS.get(seed, ())) for seed in SEEDS])
def test_no_promise_is_broken(seed):
    assert run_schedule(seed)["confirmed"]


@pytest.mark.timeout(0)  # it may need many seeds
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_bug_is_found(mutant):
    passing_seeds = [seed for seed in SEEDS if seed not in LIMITS]  # others would find any mutant
    assert killers(mutant, [run_schedule], passing_seeds, (BrokenPromiseError,))
