"""Counts, lists and durations in messages."""

import pytest

from schemas.wording import counted, duration, shown_names


def test_only_one_takes_the_singular():
    assert [counted(count, "key") for count in (0, 1, 1_200)] == ["0 keys", "1 key", "1,200 keys"]


@pytest.mark.parametrize(("names", "text"), [("", ""), ("ab", "a, b"), ("abc", "a, b and 1 more")])
def test_a_list_counts_the_names_that_it_leaves_out(names, text):
    assert shown_names([*names], 2) == text


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (0, "0 s"),
        (0.045, "45 ms"),
        (0.9999, "1 s"),
        (2.44, "2.4 s"),
        (7, "7 s"),
        (42.3, "42 s"),
        (59.7, "1 min 0 s"),
        (185, "3 min 5 s"),
        (94_230, "26 h 10 min"),
    ],
)
def test_a_duration_has_the_precision_that_people_need(seconds, text):
    assert duration(seconds) == text
