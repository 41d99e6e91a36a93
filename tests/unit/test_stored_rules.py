"""Rules whose options came after the first release are stored under keys of their own."""

import json

from streams.mirror.rules.rule import Rule
from streams.mirror.rules.rules import Rules
from streams.mirror.rules.stored import RULES, RuleLoader, stored_rule

EXTENDED = [
    Rule("east", "a.*", regex=True),
    Rule("east", "b*", exclude=("b1",)),
    Rule("east", "c", at="latest", added_ms=5),
    Rule("east", "d", rename="x"),
    Rule("east", "d2", transactions=False),
]
PROMOTED = Rule("east", "e", same_name=True, paused=True, promoted=True)


def settings_after_plain_rules():
    rules = [*(Rule("east", rule.topic) for rule in EXTENDED), *EXTENDED, PROMOTED]
    return [setting for rule in rules for setting in stored_rule(rule.key, rule).items()]


def test_they_replace_plain_rules_and_can_be_removed():
    loader = RuleLoader(rules := Rules())
    for key, value in (*settings_after_plain_rules(), *stored_rule("east/a.*", None).items()):
        loader.load(key.removeprefix(RULES), json.loads(json.dumps(value)))
    assert rules.all() == [*EXTENDED[1:], PROMOTED]
