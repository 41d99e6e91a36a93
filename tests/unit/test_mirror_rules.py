"""What is copied, and what a copy is like."""

from streams.mirror.rules.rule import Rule
from streams.mirror.rules.rules import Rules, rule_for


def test_a_copy_is_not_copied_again_so_there_is_no_loop_over_any_number_of_regions() -> None:
    peers = ("eu", "us", "ap")
    rules = Rules([Rule("eu", "orders*", same_name=True), Rule("us", "payments")])
    rules.same_named.add("eu/orders.new")
    assert rules.refusal("orders.new", peers) == (
        "it is a copy of a topic of eu: mirror it from there"
    )
    assert "copy of a topic of us" in rules.refusal("us.payments", peers)
    assert rules.refusal("payments", peers) == ""
    assert rules.refusal("orders.ours", peers) == ""
    rules.change("eu/orders*", None)
    assert rules.refusal("orders.new", peers) == ""  # what was copied is ours now


def test_the_rule_that_says_most_of_a_name_holds() -> None:
    rules = [Rule("east", topic) for topic in ("*", "hr-*", "hr-payroll", "*-payroll-2026")]

    assert [
        rule_for(rules, topic) for topic in ("orders", "hr-leave", "hr-payroll", "hr-payroll-2026")
    ] == rules
    assert rule_for(rules[1:], "orders") is None
