"""Whatever happens to brokers and nodes, clients see one order; and each rule is needed."""

import pytest

from tests.harness.simulated.consensus import OPERATIONS, RULES, run_schedule


@pytest.mark.long
def test_no_schedule_violates_linearizability_and_all_is_answered() -> None:
    reports = [run_schedule(seed) for seed in range(30)]
    violated = {report.seed: report.violations for report in reports if report.violations}

    assert not violated, 'replay: make consensus ARGS="--schedules 1 --seed SEED"'
    assert all(report.operations == 4 * OPERATIONS for report in reports)


@pytest.mark.parametrize("rule", RULES)
def test_without_a_rule_there_are_violations(rule: str) -> None:
    assert any(run_schedule(seed, without=rule).violations for seed in range(120))


def test_a_seed_decides_everything() -> None:
    assert run_schedule(3) == run_schedule(3)
