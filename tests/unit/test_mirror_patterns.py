"""Patterns and the other fields of a rule: what they mean, and what is refused."""

import itertools
import re
from fnmatch import fnmatchcase

import pytest
import yaml

from dwcp.config.mirror import MirrorConfig
from schemas.errors import InvalidChangeError
from streams.mirror.groups.homes import Home, Homes
from streams.mirror.rules.fields import make_rule
from streams.mirror.rules.naming import target_name
from streams.mirror.rules.patterns import Pattern, parse
from streams.mirror.rules.rule import Rule
from streams.mirror.rules.rules import rule_for

NAMES = ["".join(name) for size in range(1, 5) for name in itertools.product("abA.", repeat=size)]


def rule(**fields):
    return make_rule("west", {"from": "east", "topic": "t"} | fields)


@pytest.mark.parametrize(
    "expression",
    [
        r".*",
        r"ab",
        r"ab?",
        r"ab{0,2}",
        r"ab*|ba+",
        r"a\..*",
        r"^(aa|b.)$",
        r"(?:a|b)a",
        r"(?i)ab|ba",
        r"a[|(]?b",
        r".*[\-\.]a",
        r"(a|)",
        r"(?!a).*",
        r"^(?!a$|bb).*|aa",
        r"(?=.*b)(?!.*A)a.*",
        r".*(?<!ab)$",
        r"a.*(?<=b)|b",
        r"^((?!ab).)*$",
        r"(?i)(?!a).+",
        r"(?:(?!a).*)|(?:aa)",
    ],
)
def test_expressions_agree_with_a_backtracking_engine_and_their_globs_cover_them(expression):
    pattern = Pattern(expression, regex=True)
    expected = [name for name in NAMES if re.fullmatch(expression, name)]
    assert [*filter(pattern.matches, NAMES)] == expected
    assert all(any(fnmatchcase(name, glob) for glob in pattern.globs) for name in expected)


@pytest.mark.parametrize("expression", ["(a+)+b", "(a|aa)*b", "(.*){30}b", "(?=(a*)*b).*"])
def test_expressions_that_backtrack_for_years_are_answered(expression):
    assert not rule(topic=expression, regex=True).pattern.matches("a" * 249)


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"topic": "*", "regex": True}, r"write \.\*"),
        ({"topic": "(a", "regex": True}, "parentheses"),
        ({"topic": r"(a)\1", "regex": True}, "invalid escape"),
        ({"topic": "a.*(?!b).*", "regex": True}, "use exclude"),
        ({"topic": "(a{999}){999}", "regex": True}, "repetition"),
        ({"topic": ".{999}" * 20, "regex": True}, "too complex"),
        ({"topic": "(" * 5_000, "regex": True}, "nested"),
        ({"topic": "[a-z&&[^b]]", "regex": True}, "nested character classes"),
        ({"topic": "a,b", "regex": True}, "separate alternatives"),
        ({"topic": "a|b"}, "--regex"),
        ({"topic": "*", "exclude": ["a|b"]}, "--regex"),
        ({"topic": "*", "exclude": "a"}, "give a list"),
        ({"topic": "*", "exclude": [["a"]]}, "one name or pattern"),
        ({"exclude": ["a"]}, "single name"),
        ({"topic": "*", "as": "x"}, "prefix"),
        ({"as": "*-dr"}, "prefix"),
        ({"as": "a b"}, "249 letters"),
        ({"as": "dwcp.state"}, "reserved"),
        ({"as": "x", "same_name": True}, "contradicts"),
        ({"at": "yesterday"}, "earliest, latest"),
        ({"at": 1_767_225_600}, "milliseconds"),
        ({"at": "0001-01-01T00:00+05:00"}, "earliest, latest"),
        ({"topic": "dwcp.log", "at": "latest"}, "needs all of it"),
    ],
)
def test_a_bad_field_is_refused_with_a_remedy(fields, text):
    with pytest.raises(InvalidChangeError, match=text):
        rule(**fields)


def test_names_that_need_no_renaming_make_a_plain_rule():
    assert rule(rename="east.t") == rule(rename="east.*") == Rule("east", "t")
    assert rule(rename="t") == rule(rename="*") == Rule("east", "t", same_name=True)


def test_subjects_follow_the_name_of_the_mirror_topic():
    subjects = [target_name(rule(rename="x"), name) for name in ("t-value", "types.proto")]
    assert subjects == ["x-value", "east.types.proto"]


def test_the_longer_literal_beginning_wins():
    rules = [rule(topic="o*"), rule(topic="ord.*", regex=True), rule(topic="orders")]
    assert [rule_for(rules, name) for name in ("ox", "ordinal", "orders")] == rules


@pytest.mark.parametrize("at", ["2026-01-01", "2026-01-01T02:00:00+02:00", "1767225600000"])
def test_a_file_has_the_same_options(at):
    text = f"""
    topics: [{{from: east, topic: '.*', regex: true, exclude: [a], as: 'E_*', at: {at}}}]
    groups: {{g: east, '.*': {{home: east, regex: true, exclude: ['console-.*']}}}}
    """
    config = MirrorConfig.model_validate(yaml.safe_load(text))
    options = {"regex": True, "exclude": ("a",), "rename": "E_*", "at": "2026-01-01T00:00:00Z"}
    assert config.rules("west") == [Rule("east", ".*", **options)]
    assert parse(config.homes()[0].group) == (".*", True, ("console-.*",))
    assert not [*config.problems(), *config.warnings()]


def test_configured_patterns_of_two_regions_share_a_group_until_it_moves():
    homes = Homes([Home("*", "a"), Home("g*", "b")])
    assert [homes.is_from("g", region) for region in "abc"] == [True, True, False]
    homes.learn(homes.moved("g", "c"))
    assert [homes.is_from("g", region) for region in "abc"] == [False, False, True]
