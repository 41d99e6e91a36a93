"""Real MirrorMaker 2 and `dwcp mirror run` on clusters that are in use, with the same flows.

One source and two equal targets. MirrorMaker fills the first target and DWCP the second; then DWCP
takes over the first. Each flow has its own source alias and topics, like a file of its own.
"""

import time

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    ConfigResource,
    ConfigSource,
    OffsetSpec,
    ResourcePatternType,
    ResourceType,
)

from tests.harness.mirror_run import WAIT_S, TwoClusters
from tests.harness.polling import eventually
from tests.harness.regions import new_broker, running
from tests.harness.repository import ROOT

pytestmark = pytest.mark.timeout(600)

DAY_MS = 86_400_000
SECURED = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
    "auto.create.topics.enable": "false",
}
SOURCE_BROKER = {  # Kafka's 7 days, but it has not yet got round to the old records
    "log.retention.check.interval.ms": str(DAY_MS),
    "log.initial.task.delay.ms": str(DAY_MS),
    "log.roll.jitter.ms": "7",
    "message.max.bytes": "3000000",
}
TARGET_BROKER = {
    "log.retention.ms": str(90 * DAY_MS),
    "log.retention.check.interval.ms": "500",
    "log.initial.task.delay.ms": "0",
    "log.cleaner.delete.retention.ms": "1000",
    "message.max.bytes": "2000000",
}
FILE = """
clusters = A, S, N, B
emit.heartbeats.enabled = false
emit.checkpoints.enabled = false
sync.topic.configs.interval.seconds = 1
sync.topic.acls.interval.seconds = 1
offset-syncs.topic.location = target
A->B.topics = a-.*
S->B.enabled = true
S->B.topics = s-.*
S->B.use.defaults.from = source
S->B.config.properties.exclude = retention.*, .*replicas, message.timestamp.*, unclean.*
N->B.enabled = true
N->B.topics = n-.*
N->B.sync.topic.configs.enabled = false
N->B.sync.topic.acls.enabled = false
N->B.replication.policy.class = org.apache.kafka.connect.mirror.IdentityReplicationPolicy
S.plugin.discovery = service_load
N.plugin.discovery = service_load
"""
TUNED = {"retention.ms": str(60 * DAY_MS), "segment.ms": "999999", "min.insync.replicas": "1"}
PREPARED = {"segment.bytes": "99999999", "min.insync.replicas": "1", "max.message.bytes": "9000000"}
SOURCE_TOPICS = {
    "a-plain": {},
    "a-tuned": TUNED | {"max.message.bytes": "5000000", "message.timestamp.type": "CreateTime"},
    "a-compact": {"cleanup.policy": "compact"},
    "a-prepared": {"segment.ms": "999999", "max.message.bytes": "2500000"},
    "s-tuned": TUNED,
    "n-tuned": TUNED,
    "n-prepared": TUNED,
}
TARGET_TOPICS = {"A.a-prepared": PREPARED, "n-prepared": PREPARED, "bystander": PREPARED}
SOURCE_ACLS = [
    ("a-plain", "LITERAL", "reader", "READ", "ALLOW"),
    ("a-plain", "LITERAL", "writer", "WRITE", "ALLOW"),
    ("a-plain", "LITERAL", "team", "ALL", "ALLOW"),
    ("a-plain", "LITERAL", "auditor", "DESCRIBE_CONFIGS", "ALLOW"),
    ("a-tuned", "LITERAL", "eve", "ALL", "DENY"),
    ("a-", "PREFIXED", "prefixed", "READ", "ALLOW"),
    ("*", "LITERAL", "everywhere", "READ", "ALLOW"),
    ("s-tuned", "LITERAL", "reader", "READ", "ALLOW"),
    ("n-tuned", "LITERAL", "reader", "READ", "ALLOW"),
]
TARGET_ACLS = [("A.a-prepared", "LITERAL", "local", "READ", "ALLOW")]
FOREVER = str(2**63 - 1)
SAFEGUARDS = {"message.timestamp.after.max.ms": FOREVER}
# What DWCP gives a topic where MirrorMaker gives it something else, besides the safeguards.
DIFFERENCES = {
    "A.a-plain": {"max.message.bytes": "3000000"},  # raised to the source's
    "A.a-compact": {"max.message.bytes": "3000000", "delete.retention.ms": str(DAY_MS)},
    "A.a-prepared": {"max.message.bytes": "9000000"},  # not lowered
    "S.s-tuned": {"max.message.bytes": "3000000"},
    "n-tuned": {"max.message.bytes": "3000000"},
}


def target_name(topic):
    return topic if topic.startswith("n-") else f"{topic[0].upper()}.{topic}"


def add_acls(kafka, acls):
    bindings = [
        AclBinding(
            ResourceType.TOPIC,
            topic,
            ResourcePatternType[kind],
            f"User:{user}",
            "*",
            AclOperation[operation],
            AclPermissionType[permission],
        )
        for topic, kind, user, operation, permission in acls
    ]
    for future in kafka.admin.create_acls(bindings).values():
        future.result(WAIT_S)


def acls(kafka):
    kinds = (ResourcePatternType.ANY, None, None, AclOperation.ANY, AclPermissionType.ANY)
    everything = AclBindingFilter(ResourceType.ANY, None, *kinds)
    return {*kafka.admin.describe_acls(everything).result(WAIT_S)}


def topics(kafka):
    """Return the partition count and effective settings of the users' topics."""
    return {
        name: {"partitions": len(topic.partitions), **kafka.settings(name)}
        for name, topic in kafka.admin.list_topics(timeout=WAIT_S).topics.items()
        if not name.startswith(("dwcp.", "mm2-", "__", "heartbeats"))
        and not name.endswith(".internal")
    }


def overridden(kafka, topic):
    (future,) = kafka.admin.describe_configs([ConfigResource("topic", topic)]).values()
    own = ConfigSource.DYNAMIC_TOPIC_CONFIG.value
    return {name for name, entry in future.result(WAIT_S).items() if entry.source == own}


def differences(before, after):
    assert after.keys() == before.keys()
    changed = {topic: dict(after[topic].items() - before[topic].items()) for topic in before}
    return {topic: settings for topic, settings in changed.items() if settings}


def write(kafka, value, age_ms=0):
    producer = Producer(kafka.config)
    for topic in SOURCE_TOPICS:
        for partition in range(2):
            time_ms = round(time.time() * 1_000) - age_ms
            producer.produce(topic, value, value, partition, timestamp=time_ms)
    assert producer.flush(WAIT_S) == 0


def is_copied(kafka, values):
    copies = (kafka.records(target_name(topic)) for topic in SOURCE_TOPICS)
    return all([r.value for r in copy.get(n, ())] == values for copy in copies for n in range(2))


@pytest.fixture(scope="module")
def clusters(tmp_path_factory):
    """Yield the source with each of the two targets."""
    folder = tmp_path_factory.mktemp("in-use")
    settings = {"source": SOURCE_BROKER, "first": TARGET_BROKER, "second": TARGET_BROKER}
    source, *targets = (new_broker(folder / name, SECURED | own) for name, own in settings.items())
    with running(source, *targets):
        yield [TwoClusters(folder, source.bootstrap, target.bootstrap) for target in targets]


@pytest.fixture(scope="module")
def by_mirrormaker(clusters):
    """Fill the clusters, and return the first target's topics and ACLs after MirrorMaker."""
    first, source = clusters[0], clusters[0].a
    for topic, settings in SOURCE_TOPICS.items():
        source.create(topic, 2, settings)
    add_acls(source, SOURCE_ACLS)
    write(source, b"old", 30 * DAY_MS)
    for pair in clusters:
        for topic, settings in TARGET_TOPICS.items():
            pair.b.create(topic, 1, settings)
        add_acls(pair.b, TARGET_ACLS)

    def is_synced():
        has_acls = {"A.a-tuned", "S.s-tuned"} <= {acl.name for acl in acls(first.b)}
        return has_acls and "segment.bytes" not in overridden(first.b, "A.a-prepared")

    with first.mirror_maker(properties(first), "--clusters", "B"):
        eventually(lambda: is_copied(first.b, [b"old"]) and is_synced(), "MirrorMaker")
    return topics(first.b), acls(first.b)


def properties(pair):
    source = pair.a.config["bootstrap.servers"]
    return pair.properties(f"{FILE}S.bootstrap.servers = {source}\nN.bootstrap.servers = {source}")


def run_until_up(pair, values):
    """Run DWCP until it has copied everything; return its warnings and what it has audited."""
    with pair.mirror_run(properties(pair)) as run:
        run.until(lambda: is_copied(pair.b, values), "DWCP's copies")
        run.until(lambda: {row["state"] for row in run.get("/mirror")["topics"]} == {"up"}, "up")
        warnings = [text for row in run.get("/mirror")["topics"] for text in row["warnings"]]
        acts = pair.dwcp("audit", "list", "--url", run.url)["acts"]
    return warnings, [c for act in acts if act["act"] == "mirror change" for c in act["content"]]


def expected_differences():
    return {
        name: SAFEGUARDS | DIFFERENCES.get(name, {}) for name in map(target_name, SOURCE_TOPICS)
    }


def test_the_guide_lists_each_setting_that_differs():
    page = (ROOT / "docs/reference/mirrormaker-files.md").read_text()
    guide = page.partition("## Differences from")[2]
    names = {name for settings in expected_differences().values() for name in settings}

    assert [name for name in names if f"`{name}`" not in guide] == []


@pytest.mark.long("simulation/test_mirrormaker_topics.py")
def test_dwcp_makes_what_mirrormaker_makes(clusters, by_mirrormaker):
    second, (their_topics, their_acls) = clusters[1], by_mirrormaker
    at_source = topics(second.a), acls(second.a)

    warnings, _ = run_until_up(second, [*second.a.values("a-plain")])

    assert differences(their_topics, topics(second.b)) == expected_differences()
    assert acls(second.b) == their_acls
    assert (warnings, topics(second.a), acls(second.a)) == ([], *at_source)


@pytest.mark.long("simulation/test_adopted_topics.py")
def test_a_takeover_keeps_history_settings_and_acls(clusters, by_mirrormaker):
    first, (their_topics, their_acls) = clusters[0], by_mirrormaker
    write(first.a, b"new")
    # MirrorMaker has lowered the first one's limit. Without sync, only creation raises one.
    expected = expected_differences() | dict.fromkeys(("A.a-prepared", "n-tuned"), SAFEGUARDS)

    warnings, changes = run_until_up(first, [b"old", b"new"])

    now = topics(first.b)
    assert (differences(their_topics, now), acls(first.b), warnings) == (expected, their_acls, [])
    assert {(change["topic"], change["change"], change["old"]) for change in changes} == {
        (topic, name, their_topics[topic][name]) for topic in expected for name in expected[topic]
    }
    assert first.b.offsets("A.a-plain", OffsetSpec.earliest())[0] == 0
