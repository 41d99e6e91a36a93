"""Runs cases and sequences concurrently in one pair of regions."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial

from tests.soak.mirror_faults.cases import CASES
from tests.soak.mirror_faults.cutovers import CutoverSequence
from tests.soak.mirror_faults.outages import Outages
from tests.soak.mirror_faults.sequences import Sequence


def submit_all(pool: ThreadPoolExecutor, regions, case_names, seeds):
    """Return a future for each case and seed, by the name of its topic. Odd seeds move theirs."""
    outages = Outages(regions.lose_source_and_restart_target, regions.bring_source_back)
    scenarios = {}
    for seed in seeds:  # first, because they take longest
        kind = CutoverSequence if seed % 2 else Sequence
        scenarios[f"seed-{seed}"] = kind(regions, f"seed-{seed}", seed, outages).run
    scenarios |= {name: partial(CASES[name], regions, name) for name in case_names}
    return {name: pool.submit(outages.run, scenario) for name, scenario in scenarios.items()}
