"""Copied topics hold each record once and in order, whatever fails."""

import pytest

from tests.harness.mutants.mirror_mutants import SCRIPTED
from tests.harness.mutants.mutants import hunt
from tests.harness.simulated.mirror_schedule import NEW, PROMOTED, Schedule, Trial, run_mirror
from tests.harness.simulated.mirror_scripts import serve, write_slowly
from tests.harness.waiting import pause_s

FOUND = [
    ("an operator's decision", "each record once, in order"),
    ("a promotion waits two seconds", "nothing is mirrored after a promotion"),
    ("only a claim fences", "each record once, in order"),
]


@pytest.mark.long_except("0")
@pytest.mark.parametrize("seed", range(6))
def test_each_record_arrives_once_and_in_order(seed: int) -> None:
    assert not run_mirror(seed).check


@pytest.mark.long
@pytest.mark.parametrize(("name", "check"), FOUND)
def test_a_fault_that_was_in_the_product_is_found(name, check):
    (mutant,) = (mutant for mutant in SCRIPTED if name in mutant.name)
    assert not SCRIPTED[mutant](1).check
    assert hunt(mutant, [1]).killed_by == check


@pytest.mark.long
async def test_a_promotion_fences_a_stale_owner_that_claimed_after_the_idle_member():
    async with Trial(Schedule(0, partitions=3, promotes=True)) as trial:
        member, stale, _ = trial.targets
        trial.keep_in_group(member)
        await serve(trial, member, 15)
        trial.link(trial.sources[0], stale)
        await pause_s(2)
        await write_slowly(trial, stale)

        await trial.promote(member)
        await pause_s(15)

    assert [trial.copied((PROMOTED, number)) for number in range(3)] == [[NEW]] * 3
