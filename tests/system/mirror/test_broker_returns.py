"""Real nodes whose broker returns at another port, with another password, or with a damaged log."""

import json
import subprocess

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import ScramCredentialInfo, ScramMechanism, UserScramCredentialUpsertion

from connectors.embedded.broker import KafkaBroker
from connectors.embedded.host import LOOPBACK, free_port
from connectors.embedded.java import find_java
from connectors.embedded.launch import fetched_jars
from connectors.embedded.settings import DATA_NAME, front, tool_command
from connectors.record_batch import split_batches
from dwcp.demo.shaper import ShapedLink
from tests.harness.mirror_regions import SOURCE, TARGET, running_regions
from tests.harness.oracles.mirror import eventually, named_cause
from tests.harness.stock import TIMEOUT_S, StockKafka
from tests.soak.mirror_faults.cases import carry, mirrored, moved, numbered, until_status
from tests.system.mirror.test_request_faults import has_entity

pytestmark = pytest.mark.timeout(600)

SCRAM = {
    "listener.security.protocol.map": "FRONT:SASL_PLAINTEXT",
    "sasl.enabled.mechanisms": "SCRAM-SHA-512",
    "listener.name.front.scram-sha-512.sasl.jaas.config": (
        "org.apache.kafka.common.security.scram.ScramLoginModule required;"
    ),
}


class MovingKafka:
    """Nodes log in at a fixed bootstrap port; the advertised port is a new one at every start."""

    def __init__(self, region):
        self.folder, self.password = region.folder / "kafka", region.folder / "password"
        self._open_port, self._login_port = free_port(), free_port()
        self.bootstrap = f"{LOOPBACK}:{self._open_port}"
        client = {
            "security_protocol": "SASL_PLAINTEXT",
            "username": "node",
            "password": {"file": str(self.password)},
        }
        kafka = {"bootstrap": f"{LOOPBACK}:{self._login_port}", "client": client}
        config = region._config
        region._config = lambda: config() | {"kafka": kafka}

    async def start(self):
        self._proxy = ShapedLink(LOOPBACK, self._login_port, delay_ms=0, rate_bytes_per_s=None)
        settings = front(self._login_port, await self._proxy.start()) | SCRAM
        self._broker = KafkaBroker(self.folder, port=self._open_port, settings=settings)
        await self._broker.start()
        if not self.password.exists():
            self.password.write_text("the first password")
            self.require_password("the first password")

    async def stop(self):
        await self._proxy.stop()
        await self._broker.stop()

    def require_password(self, password):
        info = ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, 4_096)
        admin = StockKafka(self.bootstrap).admin
        change = UserScramCredentialUpsertion("node", info, password.encode())
        admin.alter_user_scram_credentials([change])["node"].result(TIMEOUT_S)

    def segment(self, topic):
        return max((self.folder / DATA_NAME / f"{topic}-0").glob("*.log"))

    def lose_last_batch(self, topic):
        """Leave a stopped broker with the log of a replica that was one batch behind."""
        segment = self.segment(topic)
        batches = [batch for _, batch in split_batches(segment.read_bytes())]
        segment.write_bytes(b"".join(batches[:-1]))
        for derived in (*segment.parent.glob("*index"), *segment.parent.glob("*.snapshot")):
            derived.unlink()


@pytest.fixture(scope="module")
def regions(tmp_path_factory):
    folder = tmp_path_factory.mktemp("regions")
    with running_regions(folder, node_count=1, partition_count=1, make_broker=MovingKafka) as both:
        yield both


def kafka_health(region):
    return region.ask("/status")["modules"]["kafka"]["cause"]


def test_a_failover_waits_for_a_transactional_commit(regions):
    oracle = mirrored(regions, "pending", numbered("a", 10))
    carry(regions, oracle, 2)
    client = {"bootstrap.servers": regions.cluster.bootstraps[SOURCE]}
    consumer = Consumer(client | {"group.id": "pending"})
    producer = Producer(client | {"transactional.id": "pending"})
    producer.init_transactions(TIMEOUT_S)
    producer.begin_transaction()
    offsets = [TopicPartition("pending", 0, 7)]
    producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), TIMEOUT_S)
    consumer.close()
    report = regions.target.ask("/mirror/failover?dry_run=true", {"group": "pending"})
    assert "transaction" in str(report["problems"])
    producer.commit_transaction(TIMEOUT_S)
    assert moved(regions.target, "pending")["exact"]
    assert len(regions.target.kafka.unread("pending", oracle.copy)[0]) == 3


@pytest.fixture(scope="module")
def returned(regions):
    """Both brokers move. The target's also changes its password, and loses commit markers."""
    names = ("intact", "unmarked", "followed")
    oracles = {name: mirrored(regions, name, numbered("a", 5)) for name in names}
    source, target = (region.broker for region in regions.cluster.regions.values())
    target.require_password("the second password")
    for broker in (source, target):
        regions.run(broker.stop())
    target.lose_last_batch(oracles["unmarked"].copy)
    target.lose_last_batch(oracles["followed"].copy)
    for broker in (target, source):
        regions.run(broker.start())
    eventually(lambda: "SaslAuthenticationFailed" in kafka_health(regions.target), "the cause")
    regions.target.kafka.write(oracles["followed"].copy, [b"foreign"])
    oracles["followed"].optional.add(b"foreign")
    target.password.write_text("the second password")
    return oracles


def test_mirror_and_state_go_on(regions, returned):
    both = (regions.source, regions.target)
    regions.source.kafka.write("intact", numbered("b", 5))
    for region in both:
        change = json.dumps({"entity": region.name, "document": {}})
        region.kafka.write("dwcp.state", [(region.name.encode(), change.encode())])
    returned["intact"].until_equal()
    eventually(lambda: all(has_entity(at, of.name) for at in both for of in both), "state")
    eventually(lambda: not any(map(kafka_health, both)), "good health")


def test_a_lost_commit_marker_is_written_again(regions, returned):
    returned["unmarked"].until_equal()
    regions.source.kafka.write("unmarked", numbered("b", 5))
    returned["unmarked"].until_equal()


def test_a_hanging_transaction_before_other_records_is_left_to_the_operator(regions, returned):
    oracle = returned["followed"]
    until_status(regions, oracle.topic, lambda row: "marker" in named_cause(row, 0), "the cause")
    command = tool_command(find_java(), regions.run(fetched_jars()), "TransactionsCommand")
    command += ["--bootstrap-server", regions.cluster.bootstraps[TARGET], "abort"]
    command += ["--topic", oracle.copy, "--partition", "0", "--start-offset", "0"]
    subprocess.run(command, check=True, timeout=TIMEOUT_S)
    until_status(regions, oracle.topic, lambda row: row["cause"] == "TargetTruncated", "the loss")
    regions.mirror("resume", oracle.topic, at="earliest")
    oracle.until_equal()


def test_damaged_settings_degrade_health(regions):
    segment = regions.cluster.regions[SOURCE].broker.segment("dwcp.settings")
    content = segment.read_bytes()
    with segment.open("r+b") as file:
        file.seek(len(content) - 1)
        file.write(bytes([content[-1] ^ 8]))
    eventually(lambda: "CorruptBatch" in kafka_health(regions.source), "the cause")
