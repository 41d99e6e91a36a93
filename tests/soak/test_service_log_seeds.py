"""Failovers of a service log against a model, and bugs that this is known to find."""

import pytest

from tests.harness.mutants.planting import Mutant, killers
from tests.harness.oracles.service_log import BrokenPromiseError
from tests.harness.simulated.service_logs.limits import HIDDEN_OVERWRITE
from tests.harness.simulated.service_logs.schedule import run_schedule

# Which seeds meet a limit depends on PYTHONHASHSEED, which make sets, and on the nodes' timers.
# If another one fails, compare it with the marked tests of test_log_former_origins.py.
LIMITS = {186: HIDDEN_OVERWRITE}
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
