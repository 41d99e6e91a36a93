"""The previous release, reading today's `dwcp.settings`, follows a rule correctly or not at all."""

import json
import subprocess
import sys

from streams.mirror.rules.patterns import Pattern
from streams.mirror.rules.rule import Rule
from streams.mirror.rules.rules import Rules
from streams.mirror.rules.stored import RULES, RuleLoader, stored_rule
from tests.harness.releases import SECOND, THIRD, cached_release

EXTENDED = [
    Rule("east", "a.*", regex=True),
    Rule("east", "b*", exclude=("b1",)),
    Rule("east", "c", at="latest", added_ms=5),
    Rule("east", "d", rename="x"),
    Rule("east", "d2", transactions=False),
]
PROMOTED = Rule("east", "e", same_name=True, paused=True, promoted=True)
READER = """
import json, sys
from streams.mirror.groups import Home, Homes
from streams.mirror.io.mirror import PREFIX as RULES
from streams.mirror.rules import Rule, Rules

settings, patterns = json.load(sys.stdin)
rules = Rules()
for key, value in settings:
    if key.startswith(RULES):
        rules.change(key.removeprefix(RULES), value and Rule(**value))
homes = Homes(Home(pattern, "east") for pattern in patterns)
print(json.dumps([{rule.topic: rule.paused for rule in rules.all()}, bool(homes.of("g.1"))]))
"""
THIRD_READER = """
import json, sys
from streams.mirror.rules import RULES, Rule, Rules, stored_rule

rules = Rules()
for key, value in json.load(sys.stdin):
    rules.load(key.removeprefix(RULES), value)
print(json.dumps([[rule.topic for rule in rules.all()], stored_rule("east/d2", None)]))
"""


def settings_after_plain_rules():
    rules = [*(Rule("east", rule.topic) for rule in EXTENDED), *EXTENDED, PROMOTED]
    return [setting for rule in rules for setting in stored_rule(rule.key, rule).items()]


def test_it_ignores_new_rules_and_keeps_a_promoted_topic_paused():
    patterns = [str(Pattern("g.*", regex=True)), str(Pattern("*", exclude=("g*",)))]
    output = subprocess.check_output(
        [sys.executable, "-c", READER],
        input=json.dumps([settings_after_plain_rules(), patterns]).encode(),
        env=cached_release(SECOND).env,
    )
    assert json.loads(output) == [{"e": True}, False]


def test_release_0_2_ignores_a_rule_without_transactions_and_can_remove_it():
    settings = settings_after_plain_rules()
    output = subprocess.check_output(
        [sys.executable, "-c", THIRD_READER],
        input=json.dumps(settings).encode(),
        env=cached_release(THIRD).env,
    )
    topics, removal = json.loads(output)
    assert topics == ["a.*", "b*", "c", "d", "e"]

    loader = RuleLoader(rules := Rules())
    for key, value in (*settings, *removal.items()):
        loader.load(key.removeprefix(RULES), value)
    assert [rule.topic for rule in rules.all()] == topics


def test_they_return_with_the_next_upgrade_and_can_be_removed():
    loader = RuleLoader(rules := Rules())
    for key, value in (*settings_after_plain_rules(), *stored_rule("east/a.*", None).items()):
        loader.load(key.removeprefix(RULES), json.loads(json.dumps(value)))
    assert rules.all() == [*EXTENDED[1:], PROMOTED]
