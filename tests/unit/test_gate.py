"""The gate gives the verdict of every restriction, for every kind of content."""

import itertools

import pytest

from streams.security.gate import (
    Entities,
    Mention,
    Restrictions,
    Setting,
    State,
    Target,
    Topic,
    concerning,
    refusal,
)

TOPIC_RULE = Restrictions(topics={"pay*": ["north"]})
KEY_SPACE_RULE = Restrictions(key_spaces={"patients": ["north"]})
CLEAR_TEXT = Restrictions(clear_text=["patients"])
NOT_REPLICATED = Restrictions(is_replicated=False)
SETTINGS = {
    Setting.TOPICS: TOPIC_RULE,
    Setting.KEY_SPACES: KEY_SPACE_RULE,
    Setting.CLEAR_TEXT: CLEAR_TEXT,
    Setting.REPLICATED: NOT_REPLICATED,
}
OF_STATE = {Setting.KEY_SPACES, Setting.CLEAR_TEXT, Setting.REPLICATED}
REFUSING = {
    Topic("payments"): {Setting.TOPICS},
    Topic("orders"): set(),
    Topic("dwcp.merged"): OF_STATE,
    Topic("a.b.dwcp.merged"): OF_STATE,
    Topic("dwcp.log"): {Setting.KEY_SPACES},
    Entities("patients"): OF_STATE,
    Entities("patients", is_encrypted=True): {Setting.KEY_SPACES, Setting.REPLICATED},
    Entities("vm"): {Setting.REPLICATED},
    Mention("patients"): {Setting.KEY_SPACES, Setting.CLEAR_TEXT},
    Mention("vm"): set(),
    Mention(): {Setting.KEY_SPACES},
    State.ANY: OF_STATE,
    State.FILTERED: {Setting.REPLICATED},
}


@pytest.mark.parametrize("content", REFUSING, ids=str)
@pytest.mark.parametrize("target", ["west", Target.EVERYWHERE])
def test_the_settings_that_keep_content_back(content, target):
    refusals = [refusal(restrictions, content, target) for restrictions in SETTINGS.values()]

    assert {verdict.setting for verdict in refusals if verdict} == REFUSING[content]


@pytest.mark.parametrize("content", REFUSING, ids=str)
def test_a_listed_region_passes_the_residency_rules(content):
    assert refusal(TOPIC_RULE.strictest(KEY_SPACE_RULE), content, "north") is None


def test_the_strictest_restrictions_refuse_exactly_what_either_refuses():
    others = Restrictions({"pay*": ["north", "west"], "o*": ["west"]}, {"patients": ["west"]})
    pairs = itertools.product([*SETTINGS.values(), others, Restrictions()], repeat=2)
    for (ours, theirs), content, target in itertools.product(pairs, REFUSING, ["north", "west"]):
        is_refused = bool(refusal(ours, content, target) or refusal(theirs, content, target))

        assert bool(refusal(ours.strictest(theirs), content, target)) == is_refused


def test_the_order_of_a_file_makes_no_difference():
    assert Restrictions({"a": ["x", "y"], "b": []}) == Restrictions({"b": (), "a": ("y", "x")})


@pytest.mark.parametrize("content", [one for one in REFUSING if isinstance(one, Topic)], ids=str)
def test_only_the_rules_that_can_refuse_a_topic_concern_it(content):
    kept = {name for name, one in SETTINGS.items() if concerning(one, content) == one}
    dropped = {name for name, one in SETTINGS.items() if concerning(one, content) == Restrictions()}

    assert (kept, dropped) == (REFUSING[content], SETTINGS.keys() - REFUSING[content])
