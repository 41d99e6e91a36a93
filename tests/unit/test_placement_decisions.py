"""What a node decides when a graph changes, or a region is down."""

from collections import Counter
from itertools import pairwise

import pytest

from schemas.errors import TaskGraphError
from streams.placement.decide import decide
from streams.placement.placements import Placements

EDGE_BYTES = 100 * 10**9
REGIONS = ["eu", "us", "ap"]


def chains(*orders, **task_fields):
    tasks = [{"name": name, **task_fields} for name in sorted(set().union(*orders))]
    files = [
        {"name": writer, "size_bytes": EDGE_BYTES, "writer": writer, "readers": [reader]}
        for order in orders
        for writer, reader in pairwise(order)
    ]
    return {"name": "shop", "tasks": tasks, "files": files}


def homes(*groups):
    return {task: REGIONS[at] for at, group in enumerate(groups) for task in group}


def decided(graph, placed, region_count=2, **fields):
    request = {"graph": graph, "placed": placed, "regions": REGIONS[:region_count], "rates": []}
    return decide(request | {"is_moving": False, "rebalance_above": 0.15, "now_ms": 0} | fields)


@pytest.mark.parametrize(
    ("before", "after", "moved"),
    [
        (("abcd", "efgh"), ("abch", "efgd"), "dh"),
        (("abcde", "fghij"), ("abcij", "fghde"), "deij"),
        (("abc", "def", "ghi"), ("abf", "dei", "ghc"), "cfi"),
        (("abcdxyz", "efghuvw"), ("abcduvwu", "efghxyzx"), "uvwxyz"),
    ],
    ids=["two tasks", "two pairs", "three regions", "two cycles"],
)
def test_full_regions_swap_tasks(before, after, moved):
    placement = decided(chains(*after), homes(*before), len(before))

    assert "".join(move["task"] for move in placement["moves"]) == moved
    assert (placement["cross_bytes"], placement["lif"]) == (0, 0)


@pytest.mark.parametrize("torn_share", [1, 0.7], ids=["level", "worse on the way"])
def test_a_long_swap_takes_rounds_of_a_tenth(torn_share):
    left, right = ([f"{side}{at}" for at in range(40)] for side in "lr")
    graph = chains(left[:30] + right[30:], right[:30] + left[30:])
    for file in graph["files"]:
        if file["writer"] in ("l29", "r29"):
            file["size_bytes"] = round(EDGE_BYTES * torn_share)
    placed = homes(left, right)
    for _ in range(3):
        placement = decided(graph, placed)
        placed = placement["assignment"]
        assert len(placement["moves"]) <= 8
        assert placement["lif"] <= 0.03

    assert placement["cross_bytes"] == 0
    assert decided(graph, placed) is None


def test_figures_follow_a_graph_whose_state_is_too_large_to_move():
    graph, placed = chains("abch", "efgd", state_bytes=10**13), homes("abcd", "efgh")
    placement = decided(graph, placed, figures={"cross_bytes": 0})

    assert (placement["cross_bytes"], placement["moves"]) == (2 * EDGE_BYTES, [])
    assert decided(graph, placed, figures={"transfer_s": placement["transfer_s"] * 1.05}) is None
    assert decided(graph, placed, figures={"transfer_s": placement["transfer_s"] * 2})


def test_new_tasks_avoid_a_region_that_is_down_unless_they_are_pinned():
    graph = chains(*"abcdefghijkl")
    graph["tasks"][0]["region"] = "us"
    graph["files"] = [{"name": "table", "size_bytes": 9, "readers": ["c"], "region": "us"}]
    placement = decided(graph, {"b": "us"}, 3, down=["us"])

    assert Counter(placement["assignment"].values()) == {"eu": 5, "ap": 5, "us": 2}
    assert (placement["assignment"]["a"], placement["moves"]) == ("us", [])
    assert placement["cross_bytes"] == 9


def test_no_task_moves_to_a_region_that_is_down():
    graph, placed = chains(*"abcdefghij"), homes("abcdefghij")

    assert decided(graph, placed, down=["us"]) is None
    assert decided(graph, placed)["moves"]


def test_a_graph_whose_regions_are_all_down_says_so():
    with pytest.raises(TaskGraphError, match=r"\['us'\]: all are down"):
        decided(chains("ab") | {"regions": [{"name": "us"}]}, {}, down=["us"])


def test_a_region_is_down_after_ten_seconds_without_a_break():
    placements = Placements()
    for now_s, unreachable in ((0, ["us", "ap"]), (5, ["us"]), (10, ["us", "ap"])):
        placements.learn_unreachable(unreachable, now_s)

    assert placements.down == {"us"}


def test_a_placement_is_shown_only_while_its_graph_is_known():
    placements, placement = Placements(), {"graph": "shop"}
    placements.learn_placement("shop", placement)
    assert placements.newest == {}
    placements.learn("shop", chains("ab"))
    assert placements.newest == {"shop": placement}
    placements.learn("shop", None)
    assert placements.newest == {}
