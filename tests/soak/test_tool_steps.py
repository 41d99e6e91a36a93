"""The steps of docs/recovery that use Kafka's own tools do what they say, and nothing else."""

import pytest

from tests.harness.kafka_tools import run_kafka_tools
from tests.harness.markdown import shell_blocks
from tests.harness.polling import eventually
from tests.harness.regions import new_broker, running
from tests.harness.repository import ROOT
from tests.harness.servers import call
from tests.harness.stock import StockKafka


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with running(new_broker(tmp_path_factory.mktemp("kafka"))) as started:
        yield started


def type_section(page, heading, broker, folder):
    block = dict(shell_blocks((ROOT / "docs/recovery" / page).read_text()))[heading]
    call(run_kafka_tools(block, folder, KAFKA=f"--bootstrap-server {broker.bootstrap}"))


def test_a_faust_table_is_read_anew_from_the_merged_topic_alone(broker, tmp_path):
    kafka = StockKafka(broker.bootstrap)
    kafka.create("shop-stock-changelog")
    for topic in ("dwcp.merged", "orders"):
        kafka.create(topic)
        kafka.write(topic, [b"1", b"2"])
        kafka.commit("shop", topic, 2)

    type_section("state.md", "A Faust table keeps deleted entities", broker, tmp_path)

    eventually(lambda: "shop-stock-changelog" not in kafka.topics(), "the deletion")
    assert kafka.committed("shop", "dwcp.merged")[0].offset == 0
    assert kafka.committed("shop", "orders")[0].offset == 2


def test_the_log_of_keys_is_trimmed_and_then_deleted(broker, tmp_path):
    kafka = StockKafka(broker.bootstrap)
    logs, others = {"dwcp.log", "dwcp.log.snapshots"}, {"dwcp-log", "us-east.dwcp.log"}
    for topic in logs | others:
        kafka.create(topic)
    kafka.write("dwcp.log", [b"0", b"1", b"erased", b"3"])

    type_section("operations.md", "An erased key stays readable in `dwcp.log`", broker, tmp_path)
    assert kafka.values("dwcp.log") == [b"3"]

    type_section("consensus.md", "`dwcp.log` has lost entries", broker, tmp_path)
    eventually(lambda: (logs | others) & {*kafka.topics()} == others, "the deletion")
