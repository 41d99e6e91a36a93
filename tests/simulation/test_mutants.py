"""Break the core before you trust the test: the simulation notices planted faults."""

from pathlib import Path

import pytest

import streams.state.partitions.appending.appender as importer
from streams.state.crdt.entity import Entity
from streams.state.records.replication import replica_records
from tests.harness.mutants import mutants
from tests.harness.mutants.guard_mutants import GUARDS
from tests.harness.mutants.mutants import MUTANTS, Verdict, hunt, record_seeds
from tests.harness.mutants.planting import Mutant, NotPlantedError, planted

# Found by the first schedules; `make mutants` hunts all of them.
HANDFUL = (
    "cursors without what is not folded yet",
    "delete forgets its tombstone",
    "baseline: one that was refused is named again",
    "duplicates are applied again",
    "heartbeats carry an old digest",
)


@pytest.mark.parametrize("name", HANDFUL)
def test_a_planted_fault_is_found(name: str) -> None:
    mutant = next(one for one in MUTANTS if one.name == name)

    verdict = hunt(mutant, range(1, 101))

    assert verdict.killed_by, f"{name} survived {verdict.seeds_needed} schedules"


@pytest.mark.parametrize("mutant", GUARDS, ids=lambda mutant: mutant.name)
def test_a_guard_and_its_test_still_exist(mutant: Mutant) -> None:
    test = GUARDS[mutant]

    with planted(mutant):
        function = test.name.partition("[")[0]
        assert f"def {function}(" in test.path.read_text()


def test_a_hunt_begins_with_the_recorded_seed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mutants, "_SEEDS", tmp_path / "seeds.json")
    mutant = next(m for m in MUTANTS if m.name.endswith("is named again"))
    record_seeds([Verdict(mutant, "some check", seed=2, seeds_needed=2)])

    verdict = hunt(mutant, range(1, 101))

    assert (verdict.seed, verdict.seeds_needed) == (2, 1)


def test_a_mutant_is_planted_wherever_its_function_was_imported_and_taken_out_again() -> None:
    before = replica_records
    mutant = Mutant(
        "x",
        "streams.state.records.replication:replica_records",
        "if offset >= cursor",
        "if offset >= 0",
    )

    with planted(mutant):
        during = vars(importer)["replica_records"]

    assert during is not before
    assert vars(importer)["replica_records"] is before


def test_a_mutated_method_is_taken_out_even_after_an_error() -> None:
    before = Entity.put
    mutant = next(m for m in MUTANTS if m.target.endswith("Entity.put"))

    with pytest.raises(KeyError), planted(mutant):
        raise KeyError

    assert Entity.put is before


@pytest.mark.parametrize(
    ("old", "new"),
    [("no such text", ""), ("version", "_"), ("after - before", "after-before")],
)
def test_a_mutant_that_changes_nothing_or_too_much_is_refused(old: str, new: str) -> None:
    mutant = Mutant("x", "streams.state.crdt.entity:Entity.put", old, new)

    with pytest.raises(NotPlantedError), planted(mutant):
        pass
