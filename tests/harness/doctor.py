"""Two clusters with an authorizer, and `dwcp mirror doctor` under a login that may only read."""

import pytest
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    ConfigResource,
    OffsetSpec,
    ResourcePatternType,
    ResourceType,
)

from connectors.embedded.host import free_port
from connectors.embedded.settings import Listener
from tests.harness.mirror_run import WAIT_S, TwoClusters
from tests.harness.polling import eventually
from tests.harness.regions import new_broker, running

_MODULE = "org.apache.kafka.common.security.plain.PlainLoginModule required"
_BROKER = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
    "auto.create.topics.enable": "true",
    "sasl.enabled.mechanisms": "PLAIN",
    "listener.name.secure.plain.sasl.jaas.config": f'{_MODULE} user_reader="a" user_mirror="a";',
}
_READING = [
    {"kind": "topic", "name": "*", "operations": ["READ", "DESCRIBE_CONFIGS"]},
    {"kind": "group", "name": "*", "operations": ["DESCRIBE"]},
    {"kind": "cluster", "name": "", "operations": ["DESCRIBE"]},
]


class SecuredClusters(TwoClusters):
    """`properties` has a super user's login. `reader` may only read, and `mirror` has no rights."""

    def __init__(self, folder):
        self._ports = {alias: free_port() for alias in "AB"}
        self.brokers = [
            new_broker(folder / alias, _BROKER, more=Listener(port, "SASL_PLAINTEXT"))
            for alias, port in self._ports.items()
        ]
        super().__init__(folder, *(broker.bootstrap for broker in self.brokers))

    def file_of(self, user, lines):
        servers = [f"{a}.bootstrap.servers = 127.0.0.1:{port}\n" for a, port in self._ports.items()]
        return self.properties(f"""
            {"".join(servers)}
            security.protocol = SASL_PLAINTEXT
            sasl.mechanism = PLAIN
            sasl.jaas.config = {_MODULE} username="{user}" password="a";
            {lines}
        """)

    def audit(self, lines, exit_code=0):
        path = self.file_of("reader", lines)
        return self.dwcp("mirror", "doctor", path, "--read-only", exit_code=exit_code)

    def state(self):
        """Return all topics with their settings and ends, groups and ACLs of both clusters."""
        return _state(self.a), _state(self.b)


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    clusters = SecuredClusters(tmp_path_factory.mktemp("secured"))
    with running(*clusters.brokers):
        for kafka in (clusters.a, clusters.b):
            grant(kafka, "reader", _READING)
        yield clusters


def grant(kafka, user, rights):
    """Take rights as the doctor's JSON has them."""
    bindings = {
        AclBinding(
            ResourceType[right["kind"].replace("cluster", "broker").replace("-", "_").upper()],
            right["name"] or "kafka-cluster",
            ResourcePatternType["PREFIXED" if right.get("is_prefix") else "LITERAL"],
            f"User:{user}",
            "*",
            AclOperation[operation],
            AclPermissionType.ALLOW,
        )
        for right in rights
        for operation in right["operations"]
    }
    if bindings:
        _results(kafka.admin.create_acls([*bindings]))
        eventually(lambda: bindings <= _acls(kafka), "the ACLs")


def write_again(kafka, topic, records):
    """Write what `StockKafka.records` has returned, timestamps included."""
    producer = Producer(kafka.config)
    for record in records:
        producer.produce(topic, record.value, record.key, 0, timestamp=record.timestamp)
    assert producer.flush(WAIT_S) == 0


def counts(report):
    """Return the two counts of each topic and group, by name."""
    topics = {row["topic"]: (row["missing"], row["repeated"]) for row in report["topics"]}
    return topics | {g["group"]: (g["would_skip"], g["would_repeat"]) for g in report["groups"]}


def causes(report):
    return {problem["cause"] for problem in report["problems"]}


def ends(kafka):
    topics = kafka.admin.list_topics(timeout=WAIT_S).topics
    wanted = {
        TopicPartition(t, n): OffsetSpec.latest() for t in topics for n in topics[t].partitions
    }
    answers = _results(kafka.admin.list_offsets(wanted))
    return {(tp.topic, tp.partition): answer.offset for tp, answer in answers.items()}


def _state(kafka):
    resources = [ConfigResource("topic", name) for name in kafka.topics()]
    described = _results(kafka.admin.describe_configs(resources)) if resources else {}
    settings = {(t.name, e.name, e.value) for t in described for e in described[t].values()}
    groups = {group.group_id for group in kafka.admin.list_consumer_groups().result(WAIT_S).valid}
    return ends(kafka), settings, groups, _acls(kafka)


def _acls(kafka):
    kinds = (ResourcePatternType.ANY, None, None, AclOperation.ANY, AclPermissionType.ANY)
    everything = AclBindingFilter(ResourceType.ANY, None, *kinds)
    return {*kafka.admin.describe_acls(everything).result(WAIT_S)}


def _results(futures):
    return {key: future.result(WAIT_S) for key, future in futures.items()}
