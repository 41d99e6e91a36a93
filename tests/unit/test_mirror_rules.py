"""What is copied, and what a copy is like."""

from streams.mirror.rules import Rule, Rules, refusal, rule_for, target_settings


def test_a_copy_is_not_copied_again_so_there_is_no_loop_over_any_number_of_regions() -> None:
    peers = ("eu", "us", "ap")
    rules = Rules([Rule("eu", "orders*", same_name=True), Rule("us", "payments")])
    rules.same_named.add("eu/orders.new")
    assert refusal("orders.new", rules, peers) == (
        "it is a copy of a topic of eu: mirror it from there"
    )
    assert "copy of a topic of us" in refusal("us.payments", rules, peers)
    assert refusal("payments", rules, peers) == ""
    assert refusal("orders.ours", rules, peers) == ""
    rules.change("eu/orders*", None)
    assert refusal("orders.new", rules, peers) == ""  # what was copied is ours now


def test_a_copy_has_the_settings_of_its_topic_but_for_those_of_its_brokers_and_times() -> None:
    source = {
        "cleanup.policy": "compact",
        "retention.ms": "1000",
        "max.message.bytes": "99",
        "min.insync.replicas": "2",
        "unclean.leader.election.enable": "true",
        "message.timestamp.type": "LogAppendTime",
    }
    found = target_settings(source, replication_factor=1)
    assert (found["cleanup.policy"], found["retention.ms"]) == ("compact", "1000")
    assert int(found["max.message.bytes"]) > 99
    assert found["message.timestamp.type"] == "CreateTime"
    assert found["min.insync.replicas"] == "1"  # else a copy with one replica takes no record
    assert found["unclean.leader.election.enable"] == "false"
    assert target_settings({}, 3)["min.insync.replicas"] == "2"


def test_the_rule_that_says_most_of_a_name_holds() -> None:
    rules = [Rule("east", topic) for topic in ("*", "hr-*", "hr-payroll", "*-payroll-2026")]

    assert [
        rule_for(rules, topic) for topic in ("orders", "hr-leave", "hr-payroll", "hr-payroll-2026")
    ] == rules
    assert rule_for(rules[1:], "orders") is None
