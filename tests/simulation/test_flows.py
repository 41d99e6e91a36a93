"""Flows under fire keep every promise; which bugs that finds is in `flow_mutants.py`."""

import functools
from collections import Counter

import pytest

from tests.harness.simulated.flows import ACTS, FlowReport, run_flow
from transport.hde.unit import Encoding

SEEDS = range(20)


@functools.cache
def report_of(seed: int) -> FlowReport:
    return run_flow(seed)


@pytest.mark.long_except("0", "1", "3", "4", "5", "6", "8", "11", "12", "13", "15", "16", "19")
@pytest.mark.parametrize("seed", SEEDS)
def test_what_is_read_is_what_was_sent_and_a_refusal_is_mended(seed: int) -> None:
    report = report_of(seed)

    assert not report.check, f"{report.what}\nreplay: run_flow({seed})"


def test_every_fault_struck_with_every_encoding() -> None:
    reports = [report_of(seed) for seed in SEEDS]
    faults = Counter(fault for report in reports for fault in report.faults)
    encodings = sum((report.encodings for report in reports), Counter[Encoding]())

    assert faults.keys() == set(ACTS)
    assert encodings.keys() == {Encoding.RAW, Encoding.WINDOW, Encoding.KEYED}


def test_a_seed_decides_everything() -> None:
    assert run_flow(3) == run_flow(3)
