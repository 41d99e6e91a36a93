"""Marked content stays where it may be; `make simulate ARGS=--marks` runs more seeds."""

import ast
from collections import Counter

import pytest

from tests.harness.mutants.gate_mutants import UNGATED
from tests.harness.mutants.guard_mutants import GUARDS
from tests.harness.mutants.leak_mutants import LEAKING
from tests.harness.mutants.planting import planted
from tests.harness.oracles.marks import Kind
from tests.harness.simulated.marked.run import run_marks

SEEDS = (1, 3, 5, 9)
TOPICS = ("baselines", "deadletter", "log", "merged", "replica.state", "snapshots", "state", "wal")
JUDGED = {
    *(f"withheld {kind}" for kind in Kind if kind is not Kind.REFUSED),
    *(f"marks in dwcp.{topic}" for topic in TOPICS),
    *("marks in copies", "marks in relayed answers", "state transfers", "log lines"),
    *("arrived documents", "arrived encrypted changes", "arrived topic records"),
    *("erased documents", "erased encrypted changes", "subjects written anew"),
}


@pytest.mark.long("the tests that gate_mutants.py names")
@pytest.mark.timeout(600)
def test_no_mark_is_where_it_must_not_be_and_allowed_ones_arrive():
    judged = Counter()
    for report in map(run_marks, SEEDS):
        assert not report.check, report.describe()
        judged += report.judged

    assert not JUDGED - judged.keys()


@pytest.mark.long("test_nothing_restricted_is_trained_on")
def test_a_leak_through_a_baseline_is_found():
    (mutant,) = (mutant for mutant in LEAKING if "baseline" in mutant.name)

    with planted(mutant):
        report = run_marks(2)

    assert report.check == "topics hold only what they may"
    assert "is in dwcp.baselines" in report.what


@pytest.mark.parametrize("mutant", LEAKING, ids=lambda mutant: mutant.name)
def test_a_leak_can_still_be_planted(mutant):
    with planted(mutant):
        pass


def test_no_gate_is_left_to_a_long_test():
    tests = [GUARDS[mutant] for mutant in UNGATED]
    for path in {test.path for test in tests}:
        names = {test.name.partition("[")[0] for test in tests if test.path == path}
        for node in ast.parse(path.read_text()).body:
            for decorator in node.decorator_list if getattr(node, "name", "") in names else ():
                assert not ast.unparse(decorator).startswith("pytest.mark.long"), node.name
