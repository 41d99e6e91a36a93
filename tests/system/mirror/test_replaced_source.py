"""`dwcp mirror run` stays with its source's cluster, until `mirror resume` accepts another."""

import pytest

from tests.harness.faults.moved_name import MovableName, cluster_id_of
from tests.harness.mirror_run import TwoClusters
from tests.harness.regions import running
from tests.harness.servers import call
from tests.harness.stock import StockKafka

pytestmark = pytest.mark.timeout(400)

RESUME = ("mirror", "resume", ".*", "--from", "a", "--to", "b", "--at", "earliest")


def warning(run):
    problems = run.get("/status")["problems"]
    return " ".join(row["cause"] for row in problems if row["kind"] == "foreign_cluster")


@pytest.mark.long("kafka/test_moved_name.py and simulation/test_foreign_clusters.py")
def test_only_resume_accepts_a_rebuilt_source_and_never_the_target(tmp_path, broker_pool):
    first, rebuilt, target = (broker_pool.lend() for _ in range(3))
    name = MovableName(first, is_advertised=True)
    with running(name, rebuilt, target):
        for broker, value in ((first, b"first"), (rebuilt, b"rebuilt"), (target, b"target")):
            kafka = StockKafka(broker.bootstrap)
            kafka.create("orders")
            kafka.write("orders", [value])
        clusters = TwoClusters(tmp_path, name.bootstrap, target.bootstrap)
        path = clusters.properties("emit.heartbeats.enabled = false")

        def until_copied(*values):
            run.until(lambda: "A.orders" in clusters.b.topics(), "the mirror topic")
            run.until(lambda: clusters.b.values("A.orders") == [*values], "the copy")

        def move_to(broker):
            call(name.point_at(broker, resets=True))
            ids = cluster_id_of(first), cluster_id_of(broker)
            run.until(lambda: all(id_ in warning(run) for id_ in ids), "the warning")

        with clusters.mirror_run(path) as run:
            until_copied(b"first")

            move_to(target)
            refusal = clusters.dwcp(*RESUME, exit_code=None)
            assert "another region's Kafka" in str(refusal["error"])

            call(name.point_at(first))
            StockKafka(first.bootstrap).write("orders", [b"back"])
            until_copied(b"first", b"back")

            move_to(rebuilt)
            assert "rebuilt source" in str(clusters.dwcp(*RESUME[:-2], exit_code=None)["error"])
            assert clusters.dwcp(*RESUME)["resumed"] == ["orders/0"]
            until_copied(b"first", b"back", b"rebuilt")
            assert warning(run) == ""
