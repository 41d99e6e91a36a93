"""How long thin traffic gathers, at the source and at the target."""

import pytest

from dwcp.config.mirror import MirrorConfig
from streams.mirror.model.pacing import INTERVALS_MAX, THIN_BYTES, commit_intervals, flush_intervals


@pytest.mark.parametrize("partition_count", [1, 60, 200, 300, 3_000])
def test_the_target_is_ready_when_the_next_records_arrive(partition_count):
    defaults, intervals = MirrorConfig(), flush_intervals(partition_count, 1_000)
    assert 0 < defaults.commit_ms * commit_intervals(1_000) < defaults.flush_ms * intervals
    assert intervals <= INTERVALS_MAX


def test_the_source_pauses_longer_for_many_partitions_and_not_at_all_for_a_backlog():
    assert flush_intervals(4, 1_000) < flush_intervals(200, 1_000)
    assert flush_intervals(4, THIN_BYTES) == flush_intervals(3_000, 8 << 20) == 0


def test_the_target_does_not_pause_for_the_backlog_of_a_single_partition():
    assert commit_intervals((MirrorConfig().window_mib << 20) // 4) == 0
