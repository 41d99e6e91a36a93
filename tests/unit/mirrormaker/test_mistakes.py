"""A slip in a file never widens or drops what it selects without a word."""

import json

import pytest

from dwcp.mirrormaker.model import Verdict
from dwcp.mirrormaker.translation import translate

PLAIN = (
    "A.security.protocol = SASL_SSL\nA.sasl.mechanism = PLAIN\n"
    "A.sasl.jaas.config = org.apache.kafka.common.security.plain.PlainLoginModule required"
)


@pytest.mark.parametrize("key", ["topics", "topics.exclude", "config.properties.exclude"])
@pytest.mark.parametrize(
    "pattern",
    [
        "hr.* pay.*",
        "hr.*;pay.*",
        "hr | pay",
        "\u201chr.*\u201d",
        "hr.*'",
        "hr\u2013pay",
        "hr\u200b",
        "/hr.*/",
        r"hr\\\\.pay",
        r"hr\\*",
        "(?!hr pay).*",
        "$TOPICS",
        "{{topics}}",
    ],
)
def test_a_pattern_that_no_name_can_match_is_refused(flow, key, pattern):
    assert flow(f"{key} = {pattern}").having("refused") == {key}


@pytest.mark.parametrize(
    "pattern",
    [
        r".*[\\-\\.]internal",
        r"(?i)^hr\\d{1,3}$",
        r"\\Qhr.pay\\E|\\p{L}+\\x41",
        "(?!hr).*(?<!pay)",
        "[^; ]+x",
        "hr ?pay",
        "(?<team>hr)(?i:pay)$|(?:a$)",
    ],
)
def test_other_patterns_pass_without_a_warning(flow, pattern):
    result = flow(f"topics.exclude = {pattern}")

    assert result.config
    assert not result.warnings


@pytest.mark.parametrize(
    ("line", "note"),
    [
        ("A->b.topics = orders", "A->B.topics"),
        ("A->A.topics = orders", "A->B.topics"),
        ("A.topics = orders", "A->B.topics"),
        ("B.topics.exclude = orders", "A->B.topics.exclude"),
        ("A-B.groups = billing", "A->B.groups"),
        ("A->B.consumer.topics = orders", "A->B.topics"),
        ("A.replication.factor = 3", "A->B.replication.factor"),
        ("A.use.defaults.from = source", "A->B.use.defaults.from"),
        ("A.emit.checkpoints.interval.seconds = 5", "A->B.emit.checkpoints.interval.seconds"),
        ("B->A.topics = orders", "B->A.enabled"),
        ("a.security.protocol = SSL", "no effect"),
        ("A->B.security.protocol = SSL", "no effect"),
        ("C.ssl.truststore.location = /ca.jks", "no effect"),
        ("consumer.client.id = mm2", "no effect"),
        ("A.admin.security.protocol = SSL", "one login"),
        ("A.admin.client.id = audit", "one login"),
        ("topics =", "nothing is mirrored"),
        ("topics = ,", "nothing is mirrored"),
        ("groups =", "no group"),
        ("groups = billing\nemit.checkpoints.enabled = false", "no group"),
        ("topics = hr.*\ntopics.exclude = .*", "excluded"),
        ("topics = hr.replica", "excluded"),
        ("topics = dwcp.orders", "dwcp."),
        (r"topics = dwcp\\.orders", "dwcp."),
        ("topics = orders|dwcp.*", "dwcp."),
        ("topics = __debezium.*", "__"),
        ("topics.exclude = hr-*", "did you mean .*"),
        ("topics.exclude = [payroll]", "one character"),
        (r"topics.exclude = test-\d+", "two backslashes"),
        ("groups.exclude = hr.* pay.*", "commas"),
        ("groups = hr;pay", "commas"),
        ("refresh.topics.interval.seconds = -1", "always picks up"),
    ],
)
def test_a_key_without_its_likely_effect_gets_a_warning(flow, line, note):
    result = flow(line)

    assert result.config
    assert note in result.warnings[line.partition(" ")[0]]


def test_keys_that_are_merely_unused_get_no_warning(flow):
    result = flow(
        "clusters = A, B, C\nC.bootstrap.servers = c:1\ntopics = a\n"
        "A->B.topics = b\nB->A.enabled = false\nB->A.topics = c\nA.ssl.truststore.type = JKS\n"
        "A.security.protocol = PLAINTEXT\nA.admin.security.protocol = PLAINTEXT\n"
        "B.offset.storage.replication.factor = 3\nC->A.emit.heartbeats.enabled = false\n"
    )
    assert [*result.warnings] == ["clusters"]


@pytest.mark.parametrize(
    "line",
    [
        "A.security.protocol = SSL \\",
        "A.security.protocol = SSL\\",
        "groups = billing,\\",
        "topics = orders, \\",
        "replication.factor = 3\\",
        "A.client.id = mm2 \\",
        "A.ssl.truststore.location = /ca.jks \\",
        "B.offset.storage.topic = positions\\",
        "tasks.max = 1 \\",
    ],
)
@pytest.mark.parametrize("separator", [" = ", "=", ":", " "])
def test_a_stray_backslash_is_refused_without_showing_the_next_line(flow, line, separator):
    result = flow(f"security.protocol=SSL\n{line}\n  A.ssl.key.password{separator}s3cret")

    assert result.having("refused") == {line.partition(" ")[0]}
    assert "line 6" in result.error


@pytest.mark.parametrize("key", ["A.security.protocol", "topics", "clusters", "replication.factor"])
def test_a_refusal_shows_a_value_up_to_its_first_space(flow, key):
    assert "'SSL ...'" in flow(f"{key} = SSL A.ssl.key.password = s3cret").error


@pytest.mark.parametrize("variable", ["${env:DWCP_UNSET}", "${vault:kafka:user}", "${USER_NAME}"])
def test_an_unresolved_variable_is_never_taken_for_a_value(flow, variable):
    in_name = flow(f'{PLAIN} username="{variable}" password="s3cret";')
    assert in_name.having("refused") == {"A.sasl.jaas.config"}
    assert flow(f"A.client.id = {variable}").having("refused") == {"A.client.id"}

    in_password = flow(f'{PLAIN} username="mm2" password="{variable}";')
    assert in_password.config
    assert "A.sasl.jaas.config" in in_password.warnings
    assert translate(in_password.path, needs_secrets=True).having(Verdict.REFUSED)


def test_a_missing_password_leaves_the_other_variables_resolved(flow, monkeypatch):
    monkeypatch.setenv("DWCP_NAME", "mm2")
    result = flow(f'{PLAIN} username="${{env:DWCP_NAME}}" password="${{env:DWCP_UNSET}}";')

    assert result.config["mirror"]["sources"]["a"]["client"]["username"] == "mm2"


def test_a_list_in_place_of_text_is_refused(imported):
    settings = {"connector.class": "MirrorSourceConnector", "topics": ["orders"]}
    settings |= {f"{end}.cluster.bootstrap.servers": f"{end}:1" for end in ("source", "target")}

    assert "topics[0]" in imported(json.dumps(settings)).error
    assert "topics" in imported(json.dumps(settings | {"topics": None})).warnings


def test_blank_lines_are_not_scanned_again_from_each_line(flow):
    """With quadratic work, this takes hours and meets the suite's timeout."""
    assert flow("\n" * 500_000).config == flow().config


@pytest.mark.parametrize("line", [1, 2])
def test_a_stray_backslash_is_named_rather_than_the_key_that_it_swallowed(imported, line):
    lines = ["clusters=A,B", "A.bootstrap.servers=a:1", "B.bootstrap.servers=b:1", "enabled=true"]
    lines[line - 1] += " \\"

    assert f"backslash at the end of line {line}" in imported("\n".join(lines)).error
