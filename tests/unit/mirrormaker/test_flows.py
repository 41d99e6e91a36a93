"""Keys about flows, topics and groups mean what they mean to MirrorMaker."""

import pytest

from dwcp.config.region import parse_config
from streams.mirror.rules.patterns import Pattern
from streams.mirror.rules.rules import match_rules

IDENTITY = "replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy\n"
AWS_POLICY = "com.amazonaws.kafka.samples.CustomMM2ReplicationPolicy"


def mirrored(result, *names):
    patterns = [
        Pattern(rule["topic"], regex=rule.get("regex", False), exclude=(*rule.get("exclude", ()),))
        for rule in result.config["mirror"]["topics"]
    ]
    return [name for name in names if any(pattern.matches(name) for pattern in patterns)]


def test_by_default_all_is_mirrored_but_internal_topics_and_the_target_s_own(flow):
    names = ("orders", "C.orders", "B.orders", "C.B.orders", "__x", "x.replica", "heartbeats")
    internal = ("mm2-offsets.B.internal", "B.checkpoints.internal")

    assert mirrored(flow(), *names, *internal) == ["orders", "C.orders"]
    assert mirrored(flow("topics.exclude="), *names, *internal)[2:] == ["x.replica"]


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ("topics = a, b.*", ["a", "b", "b.1", "bx1"]),
        ("topics = b.1", ["b.1", "bx1"]),
        (r"topics = b\\.1", ["b.1"]),
        ("A->B.topics = a\ntopics = b", ["a"]),
        ("topics = a\ntopics = b", ["b"]),
        ("B->A.topics = a", ["a", "b", "b.1", "bx1"]),
        ("topics.blacklist = b.+", ["a", "b"]),
        ("topics = a, b\nA->B.topics.exclude = b", ["a"]),
    ],
)
def test_patterns_and_the_precedence_of_keys(flow, lines, expected):
    assert mirrored(flow(lines), "a", "b", "b.1", "bx1") == expected


@pytest.mark.parametrize(
    ("lines", "option", "value"),
    [
        ("", "as", "A.*"),
        ("replication.policy.separator = _", "as", "A_*"),
        ("A->B.source.cluster.alias = east", "as", "east.*"),
        (IDENTITY, "same_name", True),
        ("A.consumer.auto.offset.reset = latest", "at", "latest"),
        ("auto.offset.reset = latest", "at", None),
        ("sync.topic.acls.enabled = FALSE", "follow_acls", None),
        ("sync.topic.configs.enabled = false", "follow_settings", None),
        ("sync.topic.configs.enabled = false", "keep_retention", True),
        ("sync.topic.configs.interval.seconds = -1", "follow_settings", None),
        ("sync.topic.acls.interval.seconds = -1", "follow_acls", None),
        ("config.properties.exclude = retention.ms", "follow_settings", True),
        ("config.properties.exclude = a.*, b", "exclude_settings", ["a.*", "b"]),
        ("config.properties.blacklist = a", "exclude_settings", ["a"]),
        ("", "exclude_settings", None),
        ("", "defaults_from", "target"),
        ("A->B.use.defaults.from = source", "defaults_from", "source"),
        ("", "literal_acls", True),
        ("sync.topic.acls.enabled = false", "literal_acls", None),
        (f"replication.policy.class = {AWS_POLICY}", "same_name", True),
        ("", "on_overrun", None),
        ("dwcp.on.overrun = Continue", "on_overrun", "continue"),
        ("A->B.dwcp.on.overrun = continue", "on_overrun", "continue"),
        ("dwcp.on.overrun = continue\nA->B.dwcp.on.overrun = stop", "on_overrun", None),
        ("B.offset.storage.topic = positions", "mm2_offsets", "positions"),
    ],
)
def test_options_of_the_rules(flow, lines, option, value):
    assert flow(lines).config["mirror"]["topics"][0].get(option) == value


@pytest.mark.parametrize(
    ("topics", "listed", "unfenced"),
    [
        (".*", "", set()),
        ("h.*, orders", ".*", {"h.a", "h.b", "orders"}),
        (".*", "h.a", {"h.a"}),
        ("h.*, orders", r"orders, h\\.b", {"orders", "h.b"}),
        (".*, h.*, h.a.*", "h.*", {"h.a", "h.b"}),
    ],
)
def test_topics_are_chosen_for_writing_without_transactions(flow, topics, listed, unfenced):
    def rules(lines):
        config = parse_config(flow(f"topics = {topics}\n{lines}").config)
        return match_rules(config.mirror.rules("b"), ["h.a", "h.b", "orders", "other"])

    before, after = rules(""), rules(f"dwcp.topics.without.transactions = {listed}")
    assert {name for name, rule in after.items() if not rule.transactions} == unfenced
    assert {name: rule.options() | {"transactions": True} for name, rule in after.items()} == {
        name: rule.options() for name, rule in before.items()
    }


def test_writing_without_transactions_selects_no_further_topic(flow):
    key = "dwcp.topics.without.transactions"
    unselected = flow(f"topics = a\n{key} = b")
    assert [rule["topic"] for rule in unselected.config["mirror"]["topics"]] == ["a"]
    assert "b is not among" in unselected.warnings[key]
    assert "add b.* there" in flow(f"topics = a.*\n{key} = b.*").error


def test_groups_are_followed_only_for_checkpoints_or_synced_offsets(flow):
    groups = flow("groups = a, b.*\ngroups.exclude = b1").config["mirror"]["groups"]
    assert groups == {
        name: {"home": "a", "regex": True, "exclude": ["b1"]} for name in ("a", "b.*")
    }
    assert flow("emit.checkpoints.enabled = false").config["mirror"]["groups"] == {}


def test_fan_in_makes_one_node_with_two_sources(flow):
    result = flow("clusters = A, B, C\nC.bootstrap.servers = c:1\nC->B.enabled = true")

    assert len(result.json["configs"]) == 1
    assert [*result.config["mirror"]["sources"]] == ["a", "c"]
    assert [group["home"] for group in result.config["mirror"]["groups"].values()] == ["a", "c"]


@pytest.mark.parametrize(
    "line",
    [
        "transforms = rename",
        "A->B.predicates = tombstones",
        "replication.policy.class = com.example.Policy",
        "topic.filter.class = com.example.Filter",
        "A.consumer.interceptor.classes = com.example.Tracing",
        "value.converter = org.apache.kafka.connect.json.JsonConverter",
        "replication.factor = three",
        "replication.factor = 0",
        "sync.group.offsets.enabled = yes",
        "A->B.enabled = true # for now",
        "topics = orders # and more",
        "topics = orders payments",
        "topics = *",
        "use.defaults.from = Source",
        "config.properties.exclude = retention.(ms",
        "replication.policy.class = com.example.CustomMM2ReplicationPolicy",
        'topics.exclude = "secrets, test-.*"',
        "topics = ${TOPICS}",
        "replication.policy.separator = /",
        "A.bootstrap.servers = user:s3cret@a",
    ],
)
def test_what_cannot_be_followed_is_refused_by_name(flow, line):
    result, key = flow(line), line.partition(" ")[0]

    assert result.having("refused") == {key}
    assert result.error.startswith(f"line 5: {key}: ")


def test_all_refusals_come_at_once(flow):
    assert len(flow("transforms = a\nreplication.factor = b\ntopics = [").having("refused")) == 3


@pytest.mark.parametrize(
    ("line", "note"),
    [
        ("topic.exclude = a", "did you mean topics.exclude?"),
        ("auto.offset.reset = latest", "SOURCE.consumer.auto.offset.reset"),
        ("A->C.enabled = true", "not both in `clusters`"),
        ("config.properties.exclude = min.*, unclean.*", "never copies message.timestamp.type"),
        ("config.properties.exclude =", "min.insync.replicas, unclean"),
        ("client.id = mm2", "MirrorMaker ignored"),
        ("A.consumer.isolation.level = read_uncommitted", "never copies"),
        ("B.bootstrap.servers = other:1", "overrides line 3"),
    ],
)
def test_what_may_surprise_gets_a_warning(flow, line, note):
    result, key = flow(line), line.partition(" ")[0]

    assert result.config
    assert note in result.keys[key]["note"]
    assert f"warning: line 5: {key}" in result.text.stderr


@pytest.mark.parametrize(
    ("lines", "options", "cause"),
    [
        ("A->B.enabled = false", (), "no flow is enabled"),
        ("clusters = A", (), "name 2 to 50 cluster aliases"),
        ('clusters = "A, B"', (), "without quotes"),
        ("B.bootstrap.servers =", (), "B.bootstrap.servers"),
        (f"{IDENTITY}B->A.enabled = true", (), "records would loop"),
        ("", ("--clusters", "A"), "flows lead to: B"),
        ("", ("--region", "C=c"), "the aliases in use are: A, B"),
        ("", ("--region", "A=b"), "a region name of its own"),
    ],
)
def test_a_file_that_cannot_run_says_why(flow, lines, options, cause):
    assert cause in flow(lines, *options).error


def test_what_mirrormaker_left_alone_too_gets_no_warning(flow):
    lines = "replication.factor = 2\nconfig.properties.exclude = min.*, unclean.*, message.*"
    assert not flow(lines).warnings


def test_the_heartbeats_of_earlier_hops_take_the_flow_s_defaults(flow):
    lines = "clusters=A,B,C\nC.bootstrap.servers=c:1\nC->A.enabled=true\nuse.defaults.from=source"
    rules = flow(lines, "--clusters", "B").config["mirror"]["topics"]

    assert [rule["defaults_from"] for rule in rules] == ["source", "source"]


@pytest.mark.parametrize(
    ("lines", "at_source", "at_target"),
    [
        ("", None, None),
        ("client.id = all\nB.client.id = b", "all", "b"),
        ("A.client.id = a\nA.consumer.client.id = reader", "reader", None),
        ("A->B.consumer.client.id = reader\nA->B.producer.client.id = writer", "reader", "writer"),
        ("B.producer.client.id = b\nA->B.producer.override.client.id = writer", None, "writer"),
        ("A->B.target.producer.client.id = writer", None, "writer"),
    ],
)
def test_client_ids(flow, lines, at_source, at_target):
    config = flow(lines).config

    assert config["mirror"]["sources"]["a"]["client"].get("client_id") == at_source
    assert config["kafka"]["client"].get("client_id") == at_target


def test_flows_into_one_cluster_share_the_first_client_id(flow):
    result = flow(
        "clusters = A, B, C\nC.bootstrap.servers = c:1\nC->B.enabled = true\n"
        "A->B.producer.client.id = from-a\nC->B.producer.client.id = from-c"
    )
    assert result.config["kafka"]["client"]["client_id"] == "from-a"
    assert "from-a" in result.warnings["C->B.producer.client.id"]
