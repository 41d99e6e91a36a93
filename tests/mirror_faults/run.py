"""Runs cases and sequences concurrently in one pair of regions."""

from concurrent.futures import ThreadPoolExecutor

from tests.mirror_faults.cases import CASES
from tests.mirror_faults.sequences import Sequence


def submit_all(pool: ThreadPoolExecutor, regions, case_names, seeds):
    """Return a future for each case and seed, by the name of its topic."""
    futures = {name: pool.submit(CASES[name], regions, name) for name in case_names}
    for seed in seeds:
        futures[f"seed-{seed}"] = pool.submit(Sequence(regions, f"seed-{seed}", seed).run)
    return futures
