"""Lists that are broken across lines, given twice, or long."""

import pytest

from dwcp.config.region import parse_config
from streams.mirror.rules.rules import match_rules


def rules_of(result, topics):
    return match_rules(parse_config(result.config).mirror.rules("b"), topics)


@pytest.mark.parametrize("key", ["topics", "A->B.groups.blacklist", "config.properties.exclude"])
@pytest.mark.parametrize(
    ("value", "remedy"),
    [
        ("hr.*,\n  pay.*", "end line 5 with a backslash"),
        ("hr.*,\n  ssl.*", "end line 5 with a backslash"),
        ("hr.*\n  | (?:pay).*", "end line 5 with a backslash"),
        ("\n  hr, pay", "end line 5 with a backslash"),
        ("hr\npay.eu", "end line 5 with a comma and a backslash"),
        ("hr, \\\n  tax,\n  pay, \\\n  law", "end line 6 with a backslash"),
        ("hr, \\ \n  pay, \\ \n  law", "space after the backslash on line 5"),
        ("hr, \\\t\n  pay", "space after the backslash on line 5"),
        ("hr, \\\n\n  pay", "remove the empty line 6"),
        ("hr,\n# salaries\n  pay", "remove the lines between"),
    ],
)
def test_a_list_that_loses_its_next_line_is_refused(flow, key, value, remedy):
    error = flow(f"{key} = {value}").error

    assert error.startswith(f"line 5: {key}: ")
    assert remedy in error


@pytest.mark.parametrize(
    "rest",
    [
        ",\ntasks.max 4",
        ", \\ \ngroups:a,b",
        "\nA.ssl.endpoint.identification.algorithm",
        "\n// the groups",
        "\n#groups = a, \\\n  b",
    ],
)
def test_other_lines_after_a_list_pass(flow, rest):
    assert [*rules_of(flow(f"topics = hr{rest}"), ["hr", "b"])] == ["hr"]


def test_a_space_after_a_backslash_is_named_in_a_login_too(flow):
    result = flow(
        "A.security.protocol = SASL_SSL\nA.sasl.mechanism = PLAIN\nA.sasl.jaas.config = "
        "org.apache.kafka.common.security.plain.PlainLoginModule required \\ \n"
        'username="mm2" password="s3cret";'
    )
    assert "space after the backslash on line 7" in result.error


@pytest.mark.parametrize("stem", ["topics", "groups", "config.properties"])
def test_a_blacklist_that_exclude_replaces_gets_a_warning(flow, stem):
    result = flow(f"{stem}.exclude = hr\nA->B.{stem}.blacklist = pay")

    warning = f"line 6: A->B.{stem}.blacklist: ignored: {stem}.exclude on line 5 replaces it"
    assert warning in result.text.stderr


@pytest.mark.parametrize("others", ["pay.eu", ".*"])
def test_hundreds_of_topics_are_written_without_transactions(flow, others):
    names = [f"logs.host-{number}" for number in range(210)]
    listed = ",".join(names)
    result = flow(f"topics = {listed}, {others}\ndwcp.topics.without.transactions = {listed}")

    modes = {name: rule.transactions for name, rule in rules_of(result, [*names, "pay.eu"]).items()}
    assert modes == dict.fromkeys(names, False) | {"pay.eu": True}


def test_only_the_file_s_own_exclusions_count_against_the_limit(flow):
    names = [f"hr.{number}" for number in range(197)]
    line = rf"topics.exclude = (?i)TAX, (?!law-eu)law.*, \\Qa.b, {','.join(names)}"
    excluded, kept = [*names, "tax", "law-us", "a.b", "B.orders"], ["HR.1", "law-eu", "a-b"]

    assert [*rules_of(flow(line), excluded + kept)] == kept
    assert flow(f"{line}, pay").error.startswith("line 5: topics.exclude: it has 201 patterns")


def test_ipv6_brokers_need_no_brackets_as_in_java(flow):
    result = flow("B.bootstrap.servers = [fd00::1]:9092, PLAINTEXT://fd00::2:9092")

    assert result.config["kafka"]["bootstrap"] == "[fd00::1]:9092,[fd00::2]:9092"
    assert "host:port" in flow("B.bootstrap.servers = fd00::2").error
