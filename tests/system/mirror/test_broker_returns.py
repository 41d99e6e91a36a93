"""Real nodes whose broker returns at another port, with another password, or with a damaged log."""

import asyncio
import json
import subprocess

import pytest
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import ScramCredentialInfo, ScramMechanism, UserScramCredentialUpsertion

from connectors.embedded.java import find_java
from connectors.embedded.launch import fetched_jars
from connectors.embedded.settings import tool_command
from tests.harness.faults.broker import FrontedBroker
from tests.harness.kafka_versions import LOSES_MARKERS
from tests.harness.mirror_regions import RegionPair, until_status
from tests.harness.polling import eventually
from tests.harness.regions import running_regions
from tests.harness.servers import call
from tests.harness.stock import TIMEOUT_S, StockKafka
from tests.soak.mirror_faults.cases import carry, mirrored, moved, numbered

pytestmark = [
    pytest.mark.timeout(600),
    pytest.mark.long("kafka/test_kafka_protocol.py and simulation/test_lost_markers.py"),
]

SCRAM = {
    "listener.security.protocol.map": "FRONT:SASL_PLAINTEXT",
    "sasl.enabled.mechanisms": "SCRAM-SHA-512",
    "listener.name.front.scram-sha-512.sasl.jaas.config": (
        "org.apache.kafka.common.security.scram.ScramLoginModule required;"
    ),
}


class MovingKafka(FrontedBroker):
    """Nodes log in at a fixed bootstrap port; the advertised port is a new one at every start."""

    def __init__(self, region):
        super().__init__(region.folder / "kafka", SCRAM, version=LOSES_MARKERS)
        self.password = region.folder / "password"
        client = {
            "security_protocol": "SASL_PLAINTEXT",
            "username": "node",
            "password": {"file": str(self.password)},
        }
        kafka = {"bootstrap": self.lasting_bootstrap, "client": client}
        config = region._config
        region._config = lambda: config() | {"kafka": kafka}

    async def start(self):
        await super().start()
        if not self.password.exists():
            self.password.write_text("the first password")
            self.require_password("the first password")

    def require_password(self, password):
        info = ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, 4_096)
        admin = StockKafka(self.direct_bootstrap).admin
        change = UserScramCredentialUpsertion("node", info, password.encode())
        admin.alter_user_scram_credentials([change])["node"].result(TIMEOUT_S)


@pytest.fixture(scope="module")
def regions(tmp_path_factory):
    folder = tmp_path_factory.mktemp("regions")
    with running_regions(folder, partition_count=1, make_broker=MovingKafka) as cluster:
        yield RegionPair(cluster)


async def each(coroutines):
    await asyncio.gather(*coroutines)


def kafka_health(region):
    return region.ask("/status")["modules"]["kafka"]["cause"]


def test_a_failover_waits_for_a_transactional_commit(regions):
    oracle = mirrored(regions, "pending", numbered("a", 10))
    carry(regions, oracle, 2)
    producer = Producer(regions.source.kafka.config | {"transactional.id": "pending"})
    producer.init_transactions(TIMEOUT_S)
    producer.begin_transaction()
    offsets = [TopicPartition("pending", 0, 7)]
    with regions.source.kafka.consumer("pending") as consumer:
        producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), TIMEOUT_S)
    report = regions.target.ask("/mirror/failover?dry_run=true", {"group": "pending"})
    assert "transaction" in str(report["problems"])
    producer.commit_transaction(TIMEOUT_S)
    assert moved(regions.target, "pending")["exact"]
    assert len(regions.target.kafka.unread("pending", oracle.copy)[0]) == 3


@pytest.fixture(scope="module")
def returned(regions):
    """Both brokers move. The target's also changes its password, and loses commit markers."""
    names = ("intact", "unmarked", "followed", "aborted")
    oracles = {name: mirrored(regions, name, numbered("a", 5)) for name in names}
    source, target = (region.broker for region in regions.cluster.regions.values())
    target.require_password("the second password")
    call(each(broker.stop() for broker in (source, target)))
    for name in names[1:]:
        target.lose_last_batch(oracles[name].copy)
    call(each(broker.start() for broker in (source, target)))
    eventually(lambda: "SaslAuthenticationFailed" in kafka_health(regions.target), "the cause")
    regions.target.kafka.write(oracles["followed"].copy, [b"foreign"])
    oracles["followed"].optional.add(b"foreign")
    command = tool_command(find_java(), call(fetched_jars(LOSES_MARKERS)), "TransactionsCommand")
    command += ["--bootstrap-server", target.direct_bootstrap, "abort"]
    command += ["--topic", oracles["aborted"].copy, "--partition", "0", "--start-offset", "0"]
    subprocess.run(command, check=True, timeout=TIMEOUT_S)
    target.password.write_text("the second password")
    return oracles


def test_mirror_and_state_go_on(regions, returned):
    both = (regions.source, regions.target)
    regions.source.kafka.write("intact", numbered("b", 5))
    for region in both:
        change = json.dumps({"entity": region.name, "document": {}})
        region.kafka.write("dwcp.state", [(region.name.encode(), change.encode())])
    returned["intact"].until_equal()
    eventually(lambda: all(at.has_entity(of.name) for at in both for of in both), "state")
    eventually(lambda: not any(map(kafka_health, both)), "good health")


@pytest.mark.parametrize("topic", ["unmarked", "followed"])
def test_a_lost_commit_marker_is_written_again(regions, returned, topic):
    returned[topic].until_equal()
    regions.source.kafka.write(topic, numbered("b", 5))
    returned[topic].until_equal()


def test_committed_records_that_an_operator_has_aborted_can_be_copied_again(regions, returned):
    oracle = returned["aborted"]
    until_status(regions, oracle.topic, lambda row: row["cause"] == "TargetTruncated", "the loss")
    regions.mirror("resume", oracle.topic, at="earliest")
    oracle.until_equal()


def test_damaged_settings_degrade_health(regions):
    segment = regions.source.broker.segment("dwcp.settings")
    content = segment.read_bytes()
    with segment.open("r+b") as file:
        file.seek(len(content) - 1)
        file.write(bytes([content[-1] ^ 8]))
    eventually(lambda: "CorruptBatch" in kafka_health(regions.source), "the cause")
