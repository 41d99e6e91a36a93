"""The pure parts of gossip: routes, the directory and topologies."""

import itertools

import pytest

from dwcp.topology import linked_pairs
from streams.federation.directory import Directory, RegionEntry, Update
from streams.state.gossip.routes import Kind, Offer, Route, share_backlogs

OURS = 10
LINK = Offer(Kind.LINK, "a", OURS, ("a",))
KAFKA = Offer(Kind.KAFKA, "a", 0, ("a",))


def through(via, offset, path=""):
    return Offer(Kind.FORWARDED, via, offset, tuple(path))


def choices(route, offers, seconds, *, is_peer=False):
    """Return the neighbour in use at each second, while nothing arrives."""
    chosen = ""
    for now_s in seconds:
        route.update(OURS, offers, now_s, is_peer=is_peer)
        chosen += route.chosen.via if route.chosen else "-"
    return chosen


@pytest.mark.parametrize(
    ("worse", "better"),
    [
        (KAFKA, LINK),
        (through("b", 99, "ab"), KAFKA),
        (through("b", 99, "axb"), through("c", OURS, "ac")),
        (through("b", 99), through("c", OURS, "axyc")),
        (through("b", 11), through("c", 12)),
        (through("b", OURS), through("c", 11)),
    ],
)
def test_preference(worse, better):
    route = Route(OURS, 0)
    route.update(OURS, [worse, better], 0, is_peer=False)
    assert route.chosen == better


def test_a_neighbour_that_has_nothing_is_not_asked():
    assert choices(Route(OURS, 0), [through("b", OURS)], range(3)) == "---"


def test_a_peer_s_link_gets_time_to_reconnect():
    assert choices(Route(OURS, 0), [through("b", 11, "ab")], range(3), is_peer=True) == "--b"


def test_a_silent_link_is_left_until_it_delivers():
    route, offers = Route(OURS, 0), [LINK, through("b", 11, "ab")]
    assert choices(route, offers, range(5)) == "aaabb"
    route.note_delivery(Kind.LINK, "a", 5)
    assert choices(route, offers, [5]) == "a"


def test_routes_that_are_slow_to_start_get_more_time_and_are_not_reported_as_up():
    route, offers = Route(OURS, 0), [through("b", 11, "ab"), through("c", 11, "ac")]
    assert choices(route, offers, range(22)) == "b" * 3 + "c" * 6 + "b" * 12 + "c"
    assert route.path(22) == ()


@pytest.mark.parametrize(
    ("per_second", "ahead", "via", "down_from_s"),
    [(5, 10**6, "a", 39), (5_000, 0, "a", 39), (5, 0, "a", 10), (5, 10**6, "b", 10)],
    ids=["thin link", "burst", "no backlog", "another source"],
)
def test_a_partition_is_not_stuck_while_it_waits_behind_a_backlog(
    per_second, ahead, via, down_from_s
):
    waiting, busy, down_s = Route(OURS, 0), Route(0, 0), []
    for now_s in range(45):
        offset = min(now_s, 29) * per_second
        end = offset + ahead * (now_s < 30)
        busy.update(offset, [Offer(Kind.LINK, via, end, (via,))], now_s, is_peer=True)
        waiting.update(OURS, [LINK._replace(offset=OURS + 1)], now_s, is_peer=True)
        share_backlogs([waiting, busy])
        assert bool(waiting.path(now_s)) == (waiting.silent_s(now_s) < 10)
        if not waiting.path(now_s):
            down_s.append(now_s)

    assert down_s == [*range(down_from_s, 45)]


def test_the_directory_converges_in_any_order_even_on_equal_timestamps():
    updates = [
        Update("a", stamp, RegionEntry(neighbours=(name,)).model_dump_json())
        for stamp, name in ((1, "x"), (2, "y"), (2, "z"))
    ]
    winners = set()
    for order in itertools.permutations(updates):
        directory = Directory()
        for update in order:
            directory.merge(update)
        winners.add(directory.updates["a"])
    assert [winner.stamp for winner in winners] == [2]


def test_a_new_entry_wins_although_the_clock_went_back():
    before, after = Directory(), Directory()
    before.announce("a", RegionEntry(), wall_ms=9_000)
    after.merge(before.updates["a"])
    after.announce("a", RegionEntry(is_replicated=False), wall_ms=1_000)

    assert before.merge(after.updates["a"])
    assert not before.entries["a"].is_replicated


def test_fields_of_a_later_release_are_passed_on_and_bad_entries_refused():
    directory, update = Directory(), Update("a", 1, '{"zone":"north"}')
    directory.merge(update)
    with pytest.raises(ValueError, match="neighbours"):
        directory.merge(Update("a", 2, '{"neighbours":7}'))
    assert directory.updates == {"a": update}


@pytest.mark.parametrize(
    ("topology", "regions", "pairs"),
    [
        ("mesh", "abc", "ab ac bc"),
        ("line", "cab", "ca ab"),
        ("ring", "abcd", "ab bc cd da"),
        ("ring", "ab", "ab"),
        ("ring", "a", ""),
        ("star", "cabd", "ca cb cd"),
    ],
)
def test_topologies_follow_the_order_of_the_regions(topology, regions, pairs):
    assert ["".join(pair) for pair in linked_pairs(topology, regions)] == pairs.split()
