"""Where consumer groups are at home, and what keeps one from changing region."""

from typing import Any

from streams.mirror.admin.region import surveyed_groups
from streams.mirror.groups.homes import Home, Homes
from streams.mirror.offset_sync.reports import move_report, unmatched_rules
from streams.mirror.rules.patterns import Pattern


def test_the_pattern_that_says_most_of_a_group_tells_its_home() -> None:
    homes = Homes([Home("*", "east"), Home("ship*", "west"), Home("ship-7", "north")])

    found = [homes.require(group).region for group in ("billing", "ship-1", "ship-7")]
    assert found == ["east", "west", "north"]


def test_a_pattern_moves_groups_that_had_moved_by_name() -> None:
    homes = Homes([Home("*", "east"), Home("billing", "east", 2), Home("audit", "west", 1)])

    assert homes.meant("*") == ["billing", "*"]
    assert homes.meant("ship") == ["ship"]
    assert [homes.is_covered(group, ["*", "billing"]) for group in ("ship", "audit")] == [
        True,
        False,
    ]


def problems(**found: Any) -> list[str]:
    """Return what is said of a group with one partition that could move but for `found`."""
    place = {"region": "east", "topic": "orders", "partition": 0, "target": "east.orders"}
    offsets = {
        "offset": 9,
        "copied_to": 9,
        "lag": 0,
        "target_offset": 9,
        "committed": 9,
        "skipped": 0,
    }
    row = {"group": "g", "home": "east", "is_known": True, "members_in": [], "error": ""}
    row |= {name: value for name, value in found.items() if name in row}
    row["partitions"] = [place | {name: found.get(name, at) for name, at in offsets.items()}]
    said: list[str] = move_report([row | {"left_out": ""}], "g", "east", "west")["problems"]
    return said


def test_what_would_be_skipped_or_repeated_is_a_problem() -> None:
    assert problems() == []
    assert "3 offsets more in west; these would be skipped" in problems(committed=12, skipped=3)[0]
    assert "has not been carried yet" in problems(committed=3)[0]
    assert "2 offsets that it has read are not copied" in problems(copied_to=7)[0]
    assert "cannot be carried: no leader" in problems(error="no leader")[0]
    assert "east does not answer" in problems(is_known=False)[0]


def test_a_group_that_has_moved_here_for_only_some_nodes_cannot_move_and_says_why():
    origin = {"region": "east", "topic": "orders", "offset": 9}
    copy = {"target": "east.orders", "target_offset": 9, "committed": 9, "copied_to": 9}
    group = {"group": "g", "is_known": True, "members_in": [], "error": "", "left_out": ""}
    carried = origin | copy | {"partition": 0, "skipped": 0, "lag": 0}
    before = group | {"home": "east", "partitions": [carried], "partition_count": 2}
    after = group | {"home": "west", "partitions": [origin | {"partition": 1}]}

    (row,) = surveyed_groups([[before], [after]], [], "west")
    assert "its home is changing" in row["reason"]
    assert "its home is changing" in move_report([row], "g", "east", "west")["problems"][0]
    assert surveyed_groups([[after], [before]], [], "west")[0]["state"] == "home"


def test_a_list_of_dotted_names_is_not_tried_against_every_group(monkeypatch: Any) -> None:
    tried, matches = [], Pattern.matches
    monkeypatch.setattr(Pattern, "matches", lambda *pair: tried.append(1) or matches(*pair))
    rules = [
        Home(f"{start}a.b-{number} --regex --exclude a.b-7", region)
        for number in range(300)
        for start, region in (("", "east"), ("^", "north"))
    ]
    homes, groups = Homes(rules), [*(f"a.b-{number}" for number in range(1, 1_000)), "aXb-0"]

    for region in ("east", "north"):
        selected = {group for group in groups if homes.is_from(group, region)}
        assert selected == {*groups[:299], "aXb-0"} - {"a.b-7"}
    unmatched = unmatched_rules(rules, [(group, "east") for group in groups], ())
    assert [rule["name"] for rule in unmatched] == ["a.b-7"] * 2
    assert len(tried) < 5 * len(groups)


def test_groups_of_one_source_do_not_vouch_for_a_silent_one() -> None:
    rules = [Home(".* --regex", "east"), Home("^.* --regex", "north")]

    (rule,) = unmatched_rules(rules, [{"group": "g", "home": "east"}], {"north"})
    assert (rule["name"], rule["home"], rule["state"]) == (".*", "north", "unknown")
