"""Real Kafka, nodes and the chart's pods on a machine that has no IPv4 address."""

import asyncio
import subprocess
import sys

import pytest
from dwcp_client import Client

from connectors.embedded.host import free_port
from dwcp.certs.authority import Authority
from tests.harness.chart import REGION_VALUES, Pod, render
from tests.harness.ipv6 import POD_ADDRESS, has_passed_without_ipv4
from tests.harness.mirror_run import TwoClusters
from tests.harness.polling import eventually
from tests.harness.regions import new_broker, running, running_regions

pytestmark = [
    pytest.mark.timeout(400),
    pytest.mark.long("web/test_addresses.py, and repository/test_chart.py"),
]


def dwcp(*words):
    command = [sys.executable, "-m", "dwcp", *words]
    return subprocess.run(command, check=False).returncode == 0


def test_two_regions_replicate_state_and_mirror_a_topic(request, tmp_path):
    if has_passed_without_ipv4(request):
        return
    names = [f"vm-{number}" for number in range(16)]

    async def write(url):
        async with Client(url) as client:
            for name in names:
                await client.put(name, {}, type="vm")

    async def listed(url):
        async with Client(url) as client:
            return sorted([entity.entity async for entity in client.query("")])

    with running_regions(tmp_path, node_count=2) as regions:
        east, west = regions.urls.values()
        clusters = TwoClusters(tmp_path, *regions.bootstraps.values())
        assert east.startswith("http://[::1]:")
        asyncio.run(write(east))
        eventually(lambda: asyncio.run(listed(west)) == sorted(names), "the entities")
        clusters.a.create("orders", 2)
        clusters.a.write("orders", [b"0", b"1"], 1)
        assert dwcp("mirror", "add", "orders", "--from", "east", "--to", "west", "--url", west)
        clusters.a.until_same("orders", clusters.b, "east.orders")
        eventually(lambda: dwcp("status", "--check", "--url", east, "--url", west), "health")


def test_the_charts_pods_link_and_run_a_mirrormaker_file(request, tmp_path):
    if has_passed_without_ipv4(request):
        return
    brokers = {region: new_broker(tmp_path / f"kafka-{region}") for region in "ab"}
    link_ports = {region: free_port() for region in "ab"}
    authority = Authority(tmp_path)
    authority.init("chart")

    def linked_pod(region, peer):
        authority.issue(region)
        files = {"ca.pem": "ca.pem", "tls.crt": f"{region}.pem", "tls.key": f"{region}.key"}
        secret = {key: (tmp_path / name).read_text() for key, name in files.items()}
        config = REGION_VALUES["config"] | {
            "region": region,
            "cluster": "chart",
            "kafka": {"bootstrap": brokers[region].bootstrap},
            "peers": {peer: f"[{POD_ADDRESS}]:{link_ports[peer]}"},
        }
        if region == "b":  # the pods share an address, so only one can have the default ports
            config["link"] = {"listen": f"*:{link_ports['b']}"}
            config["web"] = {"port": free_port(), "plain": True}
        manifests = render(REGION_VALUES | {"config": config})
        return Pod(manifests, 0, tmp_path / region, {"dwcp-link": secret}, POD_ADDRESS)

    def succeeds(pod, line):
        return pod.succeeds(f"dwcp {line} --url http://[{POD_ADDRESS}]:{pod.ports['http']}")

    link_ports["a"] = 7400
    with running(*brokers.values()):
        clusters = TwoClusters(tmp_path, *(broker.bootstrap for broker in brokers.values()))
        clusters.a.create("orders", 1)
        clusters.a.write("orders", [b"0", b"1"], 0)
        a, b = linked_pod("a", "b"), linked_pod("b", "a")
        with a.running(), b.running():
            for pod in (a, b):
                pod.run.until(pod.is_ready, "the readiness probe")
                assert pod.passes("livenessProbe")
            assert succeeds(a, 'state put vm-1 {"power":"on"} --type vm')
            b.run.until(lambda: succeeds(b, "state get vm-1"), "the replicated entity")

        # Java's clients also take an IPv6 address without brackets.
        lines = f"topics = orders\nA.bootstrap.servers = ::1:{brokers['a'].port}"
        values = {"mirrorMaker": {"file": clusters.properties(lines).read_text(), "target": "B"}}
        values["config"] = {"cluster": "chart", "state": {"partition_count": 12}}
        values["config"]["web"] = {"plain": True}
        mirror = Pod(render(values), 0, tmp_path / "mirror", {}, POD_ADDRESS)
        with mirror.running():
            mirror.run.until(mirror.is_ready, "the readiness probe")
            clusters.a.until_same("orders", clusters.b, "A.orders")
