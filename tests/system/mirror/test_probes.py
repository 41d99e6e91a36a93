"""The chart's probes during a bad upgrade and after the loss of a source with TLS and a login."""

import shutil
import signal

import pytest

from connectors.embedded.host import free_port
from connectors.kafka.admin.access import Access
from connectors.memory import MemoryLog
from dwcp.certs.authority import Authority
from dwcp.config.region import KafkaConfig
from dwcp.node.source_check import SourceCheck
from streams.settings_topic import SettingsView
from tests.harness.chart import Pod, render
from tests.harness.memory_region import new_cluster
from tests.harness.mirror_run import TwoClusters
from tests.harness.regions import new_broker, running
from tests.harness.secured_kafka import NODE, NODE_PASSWORD, PLAIN, PLAIN_PASSWORD, secured_kafka
from tests.harness.servers import call
from tests.harness.stock import StockKafka

pytestmark = pytest.mark.timeout(400)
READER = [Access("topic", "*", ("READ", "DESCRIBE_CONFIGS")), Access("group", "*", ("DESCRIBE",))]
SCRAM = "org.apache.kafka.common.security.scram.ScramLoginModule"


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with secured_kafka(tmp_path_factory.mktemp("source")) as kafka:
        StockKafka(kafka.broker.bootstrap).create("orders", 2)
        call(kafka.allow(READER))
        yield kafka


@pytest.fixture
def other_ca(tmp_path):
    return Authority(tmp_path / "other").init("other").path


@pytest.fixture
def checked(source, tmp_path):
    target = MemoryLog(new_cluster())

    async def checked(password=NODE_PASSWORD, bootstrap=source.bootstrap, **client):
        (tmp_path / "password").write_text(password)
        config = source.config(tmp_path / "password", **client) | {"bootstrap": bootstrap}
        check = SourceCheck(
            "a", "dr-0", KafkaConfig(**config), SettingsView(target), {"orders"}.intersection
        )
        await check.check(60)
        return check

    return checked


async def test_settings_that_worked_vouch_for_no_others(source, checked, other_ca):
    assert (await checked()).is_verified
    stranger = {"sasl_mechanism": "PLAIN", "username": PLAIN, "password": PLAIN_PASSWORD}
    await source.allow([Access("topic", "orders", ("DESCRIBE",))], PLAIN)
    for wrong in (
        {"bootstrap": f"127.0.0.1:{free_port()}"},
        {"password": "wrong"},
        {"ca": other_ca},
        {"ca": None, "security_protocol": "SASL_PLAINTEXT"},
        stranger,
    ):
        check = await checked(**wrong)
        assert (check.is_verified, bool(check.trouble)) == (False, True), wrong


async def test_a_new_file_that_matches_a_pattern_is_trusted(source, checked, other_ca, tmp_path):
    shutil.copy(other_ca, tmp_path / "ca.crt")
    check = await checked(ca=None, ca_files=[f"{tmp_path}/*.crt"])
    assert not check.is_verified

    shutil.copy(source.ca, tmp_path / "ca-2026-01-01.crt")
    await check.check(60)

    assert check.is_verified


@pytest.fixture
def clusters(source, tmp_path):
    with running(new_broker(tmp_path / "target")) as target:
        yield TwoClusters(tmp_path, source.broker.bootstrap, target.bootstrap)


@pytest.mark.long("the tests above, and test_chart.py")
def test_a_bad_pod_takes_no_work_and_a_restarted_one_fails_over(
    source, clusters, other_ca, tmp_path
):
    """It stops the source, so it comes last."""
    a, b = clusters.a, clusters.b

    def pod(index, user=NODE, ca=source.ca):
        lines = f"""
            topics = orders
            sync.group.offsets.enabled = true
            sync.topic.acls.enabled = false
            A.bootstrap.servers = {source.bootstrap}
            A.security.protocol = SASL_SSL
            A.ssl.truststore.location = /etc/dwcp/secrets/source/ca.crt
            A.sasl.mechanism = SCRAM-SHA-512
            A.sasl.jaas.config = {SCRAM} required username="{user}" password="{NODE_PASSWORD}";
        """
        values = {
            "mirrorMaker": {"file": clusters.properties(lines).read_text(), "target": "B"},
            "secrets": ["source"],
            "config": {"web": {"port": (port := free_port()), "plain": True}},
        }
        secrets = {"source": {"ca.crt": ca.read_text()}}
        return Pod(render(values), index, tmp_path / str(port), secrets)

    def copy_more():
        for partition in range(2):
            a.write("orders", [b"0", b"1"], partition)
        a.until_same("orders", b, "A.orders")

    old, new = pod(0), pod(1, user="later")
    with old.running(), new.running():
        old.run.until(old.is_ready, "the working pod")
        new.run.until(lambda: new.passes("livenessProbe"), "the other pod")
        new.run.until(lambda: new.run.ask("/ready")[0] == 200, "its place in the group")
        copy_more()
        assert not new.is_ready()
        assert "have not worked yet" in new.status()["modules"]["mirror"]["cause"]

        call(source.allow(READER, "later"))
        call(source.add_users("later"))
        new.run.until(new.is_ready, "the new login")
        new.run.until(lambda: any(row["partitions"] for row in new.status()["copies"]), "a share")
        copy_more()
        a.commit("billing", "orders", 1)
        old.run.until(lambda: b.committed("billing", "A.orders"), "the synced group")
        call(source.broker.stop())
        assert old.is_ready()

    same, renewed = pod(0), pod(1, user="later", ca=other_ca)
    with same.running(), renewed.running():
        for restarted in (same, renewed):
            restarted.run.until(restarted.is_ready, "readiness without the source")
        assert same.succeeds("dwcp mirror failover billing --to B --force")

        same.run.process.send_signal(signal.SIGSTOP)
        is_alive = same.passes("livenessProbe")
        same.run.process.send_signal(signal.SIGCONT)
        assert not is_alive
