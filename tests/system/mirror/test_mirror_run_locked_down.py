"""`dwcp mirror run` in a hardened container, with the connectors of Kafka Connect."""

import json

import pytest

from tests.harness.locked_down import locked_down
from tests.harness.mirror_run import two_clusters

__all__ = ["two_clusters"]
pytestmark = pytest.mark.timeout(400)


def test_three_connectors_run_with_nothing_writable(two_clusters, tmp_path):
    a, b, prefix = two_clusters.a, two_clusters.b, locked_down()
    a.create("orders")
    a.commit("billing", "orders", a.write("orders", [b"0", b"1"])[1])
    shared = {"sync.group.offsets.enabled": True, "producer.override.client.id": "mm2"}
    for end, kafka in (("source", a), ("target", b)):
        shared[f"{end}.cluster.bootstrap.servers"] = kafka.config["bootstrap.servers"]
    paths = [tmp_path / kind for kind in ("Source", "Checkpoint", "Heartbeat")]
    for path in paths:
        path.write_text(json.dumps({"connector.class": f"Mirror{path.name}Connector", **shared}))

    with two_clusters.mirror_run(*paths, prefix=prefix) as run:
        run.until(lambda: b.values("source.orders") == [b"0", b"1"], "the copies")
        run.until(lambda: b.values("source.checkpoints.internal"), "a checkpoint")
        run.until(lambda: b.values("heartbeats"), "a heartbeat")
        status = two_clusters.dwcp("mirror", "status", "--url", run.url, prefix=prefix)
        [group] = b.admin.describe_consumer_groups([run.get("/config")["group"]["id"]]).values()
        assert [member.client_id for member in group.result().members] == ["mm2"]
    assert [row["target"] for row in status["topics"]] == ["source.orders"]
    assert run.process.returncode == 0
