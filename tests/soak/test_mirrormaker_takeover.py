"""The short run of `make takeover`."""

import pytest

from tests.harness.mirror_run import two_clusters
from tests.soak.mirror_faults.takeover import take_over

__all__ = ["two_clusters"]
pytestmark = pytest.mark.timeout(400)


def test_nothing_is_lost_or_repeated_after_mirrormaker_is_killed(two_clusters):
    result = take_over(two_clusters, "kill", seconds=3, flush_ms=2_000)
    assert (result["lost"], result["repeated_by_dwcp"], result["in_order"]) == (0, 0, True)
    assert result["by_mirrormaker"] > 0 < result["verified"]
