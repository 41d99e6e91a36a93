"""Marked content stays where it may be; `make simulate ARGS=--marks` runs more seeds."""

from collections import Counter

import pytest

from tests.harness.mutants.leak_mutants import LEAKING
from tests.harness.mutants.planting import planted
from tests.harness.oracles.marks import Kind
from tests.harness.simulated.marked.run import run_marks

SEEDS = (3, 5)
TOPICS = ("baselines", "deadletter", "log", "merged", "replica.state", "snapshots", "state", "wal")
JUDGED = {
    *(f"withheld {kind}" for kind in Kind if kind is not Kind.REFUSED),
    *(f"marks in dwcp.{topic}" for topic in TOPICS),
    *("marks in copies", "marks in relayed answers", "state transfers", "log lines"),
    *("arrived documents", "arrived encrypted changes", "arrived topic records"),
    *("erased documents", "erased encrypted changes", "subjects written anew"),
}


@pytest.mark.timeout(600)
def test_no_mark_is_where_it_must_not_be_and_allowed_ones_arrive():
    judged = Counter()
    for report in map(run_marks, SEEDS):
        assert not report.check, report.describe()
        judged += report.judged

    assert not JUDGED - judged.keys()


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
