"""The estimate of a node's memory after the loss of a sibling."""

import pytest

from dwcp.node.health.headroom import MemoryEstimate, StateShare
from dwcp.node.memory import MemoryUse, memory_problems

BASE_MIB = 100


def memory(used_mib, budget_mib):
    budget_bytes = budget_mib and budget_mib << 20
    return MemoryUse(used_bytes=used_mib << 20, budget_bytes=budget_bytes, source="limit", error="")


def after(*measurements):
    """Each is MiB and entities."""
    headroom = MemoryEstimate()
    for used_mib, entity_count in ((BASE_MIB, 0), *measurements):
        headroom.observe(used_mib << 20, entity_count)
    return headroom


def test_two_nodes_that_each_fit_are_warned_of_the_sum():
    (problem,) = after((327, 1_000)).problems(memory(327, 410), StateShare(1_000, 2, 4, 2))

    assert (problem.kind, problem.severity) == ("memory_tight", "warning")
    assert "4 partitions instead of 2, and need about 554 of 410 MiB" in problem.cause
    assert "652 MiB" in problem.remedy
    assert not [*after((327, 1_000)).problems(memory(327, 652), StateShare(1_000, 2, 4, 2))]


@pytest.mark.parametrize(
    ("held_count", "partition_count", "node_count", "needed_mib"),
    [(2, 4, 2, 340), (4, 12, 3, 280), (3, 12, 4, 260), (1, 4, 3, 340), (2, 4, 3, 220)],
)
def test_only_the_entities_are_multiplied(held_count, partition_count, node_count, needed_mib):
    share = StateShare(1_000, held_count, partition_count, node_count)

    assert after((220, 1_000)).needed_bytes(share) == needed_mib << 20


@pytest.mark.parametrize(
    ("share", "budget_mib"),
    [
        (StateShare(1_000, 4, 4, 1), 410),
        (StateShare(1_000, 2, 4, 1), 410),
        (StateShare(1_000, 2, 4, 3), 350),
        (StateShare(1_000, 1, 4, 5), 350),
        (StateShare(0, 0, 4, 5), 410),
        (StateShare(0, 2, 4, 2), 410),
        (StateShare(1_000, 2, 4, 2), None),
    ],
    ids=["alone", "taking over", "its most", "spare node", "no partition", "empty", "no budget"],
)
def test_nothing_is_said_where_nothing_would_change(share, budget_mib):
    assert not [*after((327, share.entity_count)).problems(memory(327, budget_mib), share)]


def test_memory_that_was_kept_from_former_partitions_is_not_multiplied():
    headroom, share = after((488, 3_000), (495, 1_000)), StateShare(1_000, 4, 12, 3)

    assert headroom.needed_bytes(share) == 294 << 20
    assert not [*headroom.problems(memory(495, 500), share)]
    assert "restart this node" in next(memory_problems(memory(495, 500))).remedy


@pytest.mark.parametrize("entity_count", [500, 5_000], ids=["larger entities", "more entities"])
def test_growth_after_a_move_counts(entity_count):
    headroom = after((150, 1_000), (150, 500), (300, entity_count))

    assert headroom.needed_bytes(StateShare(entity_count, 2, 4, 2)) == 500 << 20
