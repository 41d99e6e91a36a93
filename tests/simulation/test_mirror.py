"""Copied topics hold each record once and in order, whatever fails."""

import pytest

from tests.harness.simulated.mirror import run_mirror


# 110: a node that asked from an old position; 20077: offset maps, saved beside a commit.
@pytest.mark.parametrize("seed", [*range(20), 110, 20_077])
def test_each_record_arrives_once_and_in_order(seed: int) -> None:
    assert not run_mirror(seed).check
