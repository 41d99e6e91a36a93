"""The command, files and variables that the Helm chart renders, on real Kafka."""

import asyncio

import pytest
from prometheus_client.parser import text_string_to_metric_families

from connectors.embedded.host import free_port
from dwcp.certs.authority import Authority
from dwcp.client.http import NodeAccess, get_text
from tests.harness.chart import REGION_VALUES, TOKENS, Pod, render
from tests.harness.mirror_run import two_clusters
from tests.harness.polling import eventually

__all__ = ["two_clusters"]
pytestmark = pytest.mark.timeout(400)


def scrape(pod, manifests):
    """Return the samples of `orders`, fetched as the PodMonitor says."""
    (endpoint,) = manifests["PodMonitor", "dr"]["spec"]["podMetricsEndpoints"]
    url = f"{endpoint['scheme']}://127.0.0.1:{pod.ports[endpoint['port']]}"
    access = NodeAccess(token=TOKENS[endpoint["authorization"]["credentials"]["key"]])
    families = text_string_to_metric_families(asyncio.run(get_text(url, endpoint["path"], access)))
    return {s.name: s.value for f in families for s in f.samples if "orders" in s.labels.values()}


@pytest.mark.long("repository/test_chart.py and test_mirror_run.py")
def test_two_pods_share_a_mirrormaker_file(two_clusters, tmp_path):
    a, b = two_clusters.a, two_clusters.b
    a.create("orders", 2)
    secrets = {"source": {"servers": a.config["bootstrap.servers"]}}
    lines = "topics = orders\nA.bootstrap.servers = ${dir:/etc/dwcp/secrets/source:servers}"
    values = {
        "mirrorMaker": {"file": two_clusters.properties(lines).read_text(), "target": "B"},
        "secrets": [*secrets],
        "podMonitor": {"enabled": True},
    }
    pods = []
    for index in range(2):  # they share loopback, so their ports differ
        manifests = render(values | {"config": {"web": {"port": free_port(), "plain": True}}})
        pods.append(Pod(manifests, index, tmp_path, secrets))
    first, second = pods

    def all_report(metric):
        return all(scrape(pod, manifests).get(f"dwcp_mirror_{metric}") for pod in pods)

    with first.running(), second.running():
        for pod in pods:
            pod.run.until(pod.is_ready, "the readiness probe")
        first.run.until(lambda: all_report("state"), "a partition for each pod")
        for partition in range(2):
            a.write("orders", [b"0", b"1"], partition)
        a.until_same("orders", b, "A.orders")
        first.run.until(lambda: all_report("records_total"), "the counters")
        assert all_report("bytes_total")
        assert all_report("replication_latency_seconds_sum")
        assert first.run.ask("/metrics")[0] == 401
        first.run.until(lambda: first.succeeds("dwcp mirror status --check"), "both pods' status")
        assert second.succeeds("dwcp mirror verify orders --from A --to B")


@pytest.mark.long("the test above, and repository/test_chart.py")
def test_the_nodes_of_two_releases_link(two_clusters, tmp_path):
    target = two_clusters.b
    for name in {name for name in target.topics() if name.startswith("dwcp.")}:
        target.delete(name)  # it would keep the partition count of the pods above
    eventually(lambda: "dwcp.mirror" not in target.topics(), "a new region")
    authority = Authority(tmp_path)
    authority.init("chart")
    links = {region: f"127.0.0.1:{free_port()}" for region in "ab"}

    def pod_of(region, peer):
        authority.issue(region)
        files = {"ca.pem": "ca.pem", "tls.crt": f"{region}.pem", "tls.key": f"{region}.key"}
        secret = {key: (tmp_path / name).read_text() for key, name in files.items()}
        config = REGION_VALUES["config"] | {
            "region": region,
            "cluster": "chart",
            "kafka": {"bootstrap": getattr(two_clusters, region).config["bootstrap.servers"]},
            "peers": {peer: links[peer]},
            "link": {"listen": links[region]},
            "web": REGION_VALUES["config"]["web"] | {"port": free_port()},
        }
        manifests = render(REGION_VALUES | {"config": config})
        return Pod(manifests, 0, tmp_path / region, {"dwcp-link": secret})

    a, b = pod_of("a", "b"), pod_of("b", "a")
    with a.running(), b.running():
        for pod in (a, b):
            pod.run.until(pod.is_ready, "the readiness probe")
        service = f"--token {TOKENS['DWCP_SERVICE_TOKEN']}"
        assert a.succeeds(f'dwcp state put vm-1 {{"power":"on"}} --type vm {service}')
        assert not a.succeeds(f"dwcp federation leave b {service}")
        b.run.until(lambda: b.succeeds("dwcp state get vm-1"), "the replicated entity")
