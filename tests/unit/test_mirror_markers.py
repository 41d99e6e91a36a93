"""The warning of `promote` about commit markers. A slow test runs its remedy on real Debezium."""

import shlex

import pytest

from streams.mirror.cutover.commit_markers import marker_notes


def remedy_topic(warning):
    return shlex.split(warning.split("`")[1])[-1]


def test_nothing_promoted_gives_no_warning():
    assert marker_notes([]) == []


def test_any_topic_gives_the_warning_but_is_not_offered_for_the_remedy():
    (warning,) = marker_notes(["orders", "order-history", "_schemas"])
    assert warning.startswith("Mirror topics end in a commit marker")
    assert remedy_topic(warning) == "TOPIC"


@pytest.mark.parametrize(
    "topic", ["schemahistory.shop", "shop.Schema_History", "dbhistory.shop", "schema-changes.shop"]
)
def test_a_likely_schema_history_comes_first_and_completes_the_command(topic):
    (warning,) = marker_notes(["orders", topic])
    assert warning.startswith(f"{topic} may hold")
    assert remedy_topic(warning) == topic


def test_many_histories_give_one_short_warning():
    (warning,) = marker_notes([f"dbhistory.{n:03}" for n in range(1_000)])
    assert warning.startswith("dbhistory.000, dbhistory.001, dbhistory.002 and 997 more ")
    assert remedy_topic(warning) == "TOPIC"


def test_a_name_stays_one_word_of_the_command():
    (warning,) = marker_notes(["dbhistory; true"])
    assert remedy_topic(warning) == "dbhistory; true"
