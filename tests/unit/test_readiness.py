"""The readiness model, and the pure parts of the console's topic and group pages."""

import pytest

from dwcp.cli.mirror.readiness import _show
from dwcp.cli.output import console
from streams.mirror.model.copy_status import CopyStatus, topic_row
from streams.mirror.model.problems import Cause, Problem
from streams.mirror.status.readiness import readiness
from streams.mirror.status.region_view import region_view
from streams.web.console.consumer_lag import Commit, lags
from streams.web.console.topic_detail import topic_detail
from streams.web.console.topic_history import SAMPLES_MAX, TopicHistory, joined_columns, times

KEY = ("east", "west", "orders")


def row(state="up", *lags_, topic="orders", side="target", **fields):
    copies = {
        number: CopyStatus("copy", state, lag_records=lag, lag_s=lag and lag / 10, **fields)
        for number, lag in enumerate(lags_ or [0])
    }
    return topic_row("east", "west", topic, copies, side)


def group(state="synced", members_in=(), name="billing"):
    partitions = [{"region": "east", "target": "" if state == "home" else "east.orders"}]
    names = {"group": name, "home": "east", "members_in": [*members_in]}
    return names | {"state": state, "reason": "", "partitions": partitions}


def view(region, rows=(), groups=(), unmatched=(), doubt=""):
    return region_view(region, rows, groups, unmatched, doubt)


def totals(*views):
    (direction,) = readiness(views)["directions"]
    return direction["verdict"], direction["records_at_risk"], direction["seconds_at_risk"]


@pytest.mark.parametrize(
    ("topic", "expected"),
    [
        (row("up", 3, 4), ("ready", 7, 0.4)),
        (row("catching up", 50), ("at risk", 50, 5.0)),
        (row("paused", 0), ("at risk", 0, 0)),
        (row("starting", None), ("unknown", None, None)),
        (row("down", 5, None), ("at risk", None, None)),
        (row(warnings=[Problem(Cause.RECORDS_SKIPPED, "3")]), ("at risk", 0, 0)),
        (row(warnings=[Problem(Cause.TIERED_SOURCE, "disks")]), ("ready", 0, 0)),
        (row("a later release's state"), ("at risk", 0, 0)),
    ],
)
def test_a_topic_s_verdict_and_figures(topic, expected):
    assert totals(view("west", [topic])) == expected


def test_the_source_s_lag_counts_only_while_the_link_is_down():
    source = view("east", [row("down", 90, side="source")])

    assert totals(view("west", [row("down", None)]), source) == ("at risk", 90, 9.0)
    assert totals(view("west", [row("up", 1)]), source) == ("ready", 1, 0.1)


def test_the_worst_topic_is_first_and_a_partial_sum_is_a_lower_bound():
    rows = [
        row("up", 1, topic="a"),
        row("catching up", 30, topic="b"),
        row("catching up", 80, topic="c"),
        row("stopped", 2, None, topic="d"),
    ]
    result = readiness(
        [view("west", rows, [group("behind", name="svc[/x]\x1b") | {"reason": "!"}])]
    )
    with console.capture() as capture:
        _show(result)

    assert [topic["topic"] for topic in result["topics"]] == [*"dcba"]
    assert "at least 113" in " ".join(capture.get().split())
    assert "svc[/x]" in capture.get()
    assert "\x1b," not in capture.get()


def test_neither_silence_nor_nothing_is_ready():
    assert readiness([view("west", [row()])], ["north"])["verdict"] == "unknown"
    assert readiness([view("west")])["verdict"] == "not mirrored"


def test_a_promoted_topic_is_at_risk_until_it_has_a_standby():
    promoted = row("paused", 0, cause="Promoted")
    onward = topic_row("west", "north", "copy", {0: CopyStatus("x", "up", "", 0, 0, 0.0)})
    (direction,) = readiness([view("west", [promoted])])["directions"]

    assert (direction["from"], direction["to"]) == ("west", "east")
    assert totals(view("west", [promoted])) == ("at risk", None, None)
    assert totals(view("west", [promoted, onward])) == ("ready", 0, 0)


@pytest.mark.parametrize(
    ("standby", "move", "verdict"),
    [
        (view("west", [], [group()]), "exact", "ready"),
        (view("west", [], [group(members_in=["east"])]), "exact once stopped", "ready"),
        (view("west", [], [group(members_in=["west"])]), "not exact", "at risk"),
        (view("west", [], [group("behind")]), "not exact", "at risk"),
        (view("west", [], [group()], doubt="a node is silent"), "unknown", "unknown"),
        (view("west"), "unknown", "unknown"),
    ],
)
def test_only_the_standby_region_vouches_for_a_group(standby, move, verdict):
    result = readiness([view("east", [row(side="source")], [group("home")]), standby])

    assert [one["move"] for one in result["groups"][0]["standbys"]] == [move]
    assert result["verdict"] == verdict


def test_groups_without_a_mirror_or_behind_a_silent_home_are_counted():
    rule = {"group": "*", "name": "*", "home": "east", "state": "unknown", "reason": "no answer"}

    assert totals(view("east", [], [group("home")])) == ("at risk", None, None)
    assert totals(view("west", [row()], unmatched=[rule]))[0] == "unknown"


@pytest.mark.parametrize(
    ("fields", "choices"),
    [
        ({"cause": "RetentionOverrun"}, ["earliest", "latest"]),
        ({"cause": "LogTruncated", "resume_offset": 0}, ["earliest", "next", "latest"]),
        ({"cause": "RecordTooLarge"}, ["earliest", "next", "latest"]),
        ({"cause": "KafkaAccess"}, []),
    ],
)
def test_a_stop_offers_the_choices_that_resume_accepts(fields, choices):
    detail = topic_detail(row("stopped", **fields), {"error": "no link"}, {"settings": {}})

    assert [way["at"] for way in detail["ways_out"]] == choices


def test_a_group_s_lag_is_unknown_if_one_partition_s_is():
    commits = [Commit("g", region, "t", number, 4) for region in "ab" for number in range(2)]
    ends = {("a", "t", 0): 10, ("a", "t", 1): 5, ("b", "t", 0): 10}

    assert [one["lag"] for one in lags(commits, ends, with_partitions=False)] == [7, None]


def test_history_stays_bounded_and_keeps_rates_over_the_whole_hour():
    history = TopicHistory()
    for at_s in range(0, 7_201, 2):
        history.add(at_s, [row("up", 3, records=at_s * 5)])
    columns = history.columns(KEY, times(7_200, 3_600))

    assert len(history._samples[KEY]["at_s"]) <= SAMPLES_MAX
    assert set(columns["records_s"]) == {5}
    assert set(joined_columns([columns, columns], 2)["lag_records"]) == {6}
    assert set(joined_columns([columns], 2)["lag_records"]) == {None}
    assert history.columns(KEY, [8_000])["lag_records"] == [None]


@pytest.mark.parametrize("others", [[], [row()]])
@pytest.mark.parametrize("flag", [{"is_copy": False}, {"is_copy": True}])
def test_a_topic_that_is_left_out_is_listed_and_at_risk_unless_it_is_a_copy(others, flag):
    left_out = {"from": "east", "to": "west", "topic": "b.orders", "reason": "its name"} | flag
    result = readiness([view("west", others) | {"left_out": [left_out]}])
    with console.capture() as capture:
        _show(result)

    assert result["left_out"] == [left_out]
    assert "b.orders, east to west: left out: its name" in capture.get()
    if flag["is_copy"]:
        assert result["verdict"] == ("ready" if others else "not mirrored")
    else:
        (direction,) = result["directions"]
        assert (result["verdict"], direction["records_at_risk"]) == ("at risk", None)
