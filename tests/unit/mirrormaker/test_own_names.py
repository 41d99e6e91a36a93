"""Which topics count as MirrorMaker 2's own."""

import pytest

from streams.mirror.protocol.mirrormaker_records import MirrorMakerTopics, is_mirrormakers

UNDERSCORED = MirrorMakerTopics("A", "B", separator="_")
CONNECTS = [f"mm2-{name}.A.internal" for name in ("offsets", "status", "configs", "offset-syncs")]


@pytest.mark.parametrize("name", [*MirrorMakerTopics("A", "B").names, "C.A.heartbeats", *CONNECTS])
def test_its_default_names_count_whatever_the_separator(name):
    assert is_mirrormakers(name, [])
    assert is_mirrormakers(name, [UNDERSCORED])


@pytest.mark.parametrize("name", ["A_heartbeats", "A_checkpoints_internal"])
def test_another_separator_counts_if_a_flow_has_it(name):
    assert is_mirrormakers(name, [UNDERSCORED])
    assert not is_mirrormakers(name, [])


@pytest.mark.parametrize("name", ["vm-heartbeats", "billing.internal", "job-checkpoints.internal"])
def test_a_users_topic_may_end_alike(name):
    assert not is_mirrormakers(name, [UNDERSCORED])
