"""The warning about lost offsets, the topics that Streams purges, and the stored option."""

import pytest

from streams.mirror.model.problems import Cause, Problem
from streams.mirror.positions.overruns import application_ids, loss_ahead, read_loss, with_gap
from streams.mirror.rules.rule import Rule
from streams.mirror.rules.rules import Rules
from streams.mirror.rules.stored import RULES, RuleLoader, stored_rule

OTHER = Problem(Cause.RECORDS_SKIPPED, "`resume --at next` passed over records of t/0")


def test_many_overruns_make_one_short_warning():
    warnings = (OTHER,)
    for start in range(10, 1_010, 10):
        warnings = with_gap(warnings, ("t", 0), range(start, start + 2))

    other, warning = warnings
    text = str(warning)
    assert other == OTHER
    assert "200 offsets of t/0 uncopied, in 100 overruns: 10 to 11, ..., 980 to 981, 990" in text
    assert read_loss(Problem.parse(text)).gaps[-1] == range(1_000, 1_002)
    assert [loss_ahead(warnings, offset) for offset in (0, 1_001, 1_002)] == [text, text, ""]


@pytest.mark.parametrize(
    ("topic", "ids"),
    [
        ("app-g-repartition", ["app"]),
        ("my-app-by-key-repartition", ["my", "my-app", "my-app-by"]),
        ("app-join-subscription-registration-topic", ["app"]),
        ("app-join-subscription-response-topic", ["app"]),
        (
            "app-KTABLE-FK-JOIN-SUBSCRIPTION-RESPONSE-0000000014-topic",
            ["app", "app-KTABLE", "app-KTABLE-FK"],
        ),
        ("app-repartition", []),
        ("app-g-changelog", []),
        ("app-g-repartition-2", []),
    ],
)
def test_the_applications_that_may_purge_a_topic(topic, ids):
    assert application_ids(topic) == ids


def test_the_option_is_stored_where_the_first_release_does_not_look():
    rule, rules = Rule("east", "t", on_overrun="continue"), Rules()
    settings, loader = stored_rule(rule.key, rule), RuleLoader(rules)
    for key, value in settings.items():
        loader.load(key.removeprefix(RULES), value)

    assert rules.all() == [rule]
    assert "on_overrun" not in settings["mirror/east/t"]
