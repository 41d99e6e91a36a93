"""`dwcp mirror run` without transactions, into a Kafka that has them and one that has none."""

import math

import pytest
from confluent_kafka.admin import OffsetSpec

from streams import topics
from tests.harness.faults import api_versions
from tests.harness.faults.api_versions import Api
from tests.harness.faults.broker import FrontedBroker
from tests.harness.faults.kafka_proxy import Action
from tests.harness.mirror_run import IDENTITY, WAIT_S, TwoClusters
from tests.harness.regions import new_broker, running

pytestmark = pytest.mark.timeout(600)

A_TO_B = ("--from", "A", "--to", "B")
LEAN = api_versions.changed(api_versions.NO_TRANSACTIONS, PRODUCE=7, INIT_PRODUCER_ID=0)


@pytest.mark.long("simulation/test_at_least_once.py")
def test_a_kill_before_the_position_repeats_nothing_and_the_topic_moves(tmp_path):
    source, target = new_broker(tmp_path / "a"), FrontedBroker(tmp_path / "b")
    with running(source, target):
        clusters = TwoClusters(tmp_path, source.bootstrap, target.direct_bootstrap)
        a, b, proxy = clusters.a, clusters.b, target.proxy
        path = clusters.properties(
            f"{IDENTITY}\ntopics = orders\nB.bootstrap.servers = {target.bootstrap}\n"
            "sync.group.offsets.enabled = true\ndwcp.topics.without.transactions = .*"
        )
        a.create("orders", 3)
        a.create("later", 1)
        a.write("later", [b"x"])
        a.write_numbered("orders", range(300), {"transactional.id": "shop"})

        by_id = {"text": "dwcp-b-", "times": math.inf}  # how all of its transactional ids begin
        with (
            proxy.fault(Api.INIT_PRODUCER_ID, Action.DELAY, **by_id) as transactional,
            clusters.mirror_run(path) as run,
        ):
            a.until_same("orders", b, "orders")
            run.until(lambda: lag(run) == 0, "the positions")
            with proxy.fault(Api.PRODUCE, Action.DROP, topic=topics.MIRROR, times=math.inf) as lost:
                a.write_numbered("orders", range(300, 600))
                run.until(lambda: lost.hits, "a position on its way")
                run.process.kill()
                run.process.wait()
        assert transactional.hits == 0
        assert sum(b.offsets("orders", OffsetSpec.latest())) > 300

        a.write_numbered("orders", range(600, 900))
        a.commit("billing", "orders", 150)
        with proxy.capped(LEAN), clusters.mirror_run(path) as run:
            run.until(lambda: lag(run) == 0, "the rest")
            assert b.records("orders") == a.records("orders")
            assert b.offsets("orders", OffsetSpec.latest()) == [300, 300, 300]
            assert "mirror.continues" in run.log_path.read_text()
            verified = clusters.dwcp("mirror", "verify", "orders", *A_TO_B)
            assert (verified["records"], verified["repeated"]) == (900, 0)

            clusters.dwcp("mirror", "add", "later", *A_TO_B, "--as", "later")
            run.until(lambda: row(run, "later").get("cause") == "NoTransactions", "the refusal")
            assert "--no-transactions" in row(run, "later")["reason"]
            clusters.dwcp("mirror", "add", "later", *A_TO_B, "--as", "later", "--no-transactions")
            a.until_same("later", b, "later")

            wait = ("--wait", str(WAIT_S))
            assert clusters.dwcp("mirror", "failover", "billing", "--to", "B", *wait)["exact"]
            assert clusters.dwcp(
                "mirror", "promote", "orders", *A_TO_B, "--producers-stopped", *wait
            )["promoted"]
            assert b.committed("billing", "orders")[0].offset == 149  # less a marker
            clusters.dwcp("audit", "verify")


def row(run, topic):
    return next((row for row in run.get("/mirror")["topics"] if row["topic"] == topic), {})


def lag(run):
    return row(run, "orders").get("lag_records")
