"""Updates in a real cluster that has only IPv6, with and without `web.tls`."""

import ssl

import pytest

from dwcp.certs.authority import Authority
from tests.harness.chart import REGION_VALUES
from tests.harness.kubernetes.clients import under_load
from tests.harness.kubernetes.cluster import IPV6
from tests.harness.kubernetes.releases import HelmRelease, start_kafkas

pytestmark = [pytest.mark.containers, pytest.mark.timeout(2_400)]  # with the images' builds


@pytest.fixture(scope="module")
def network():
    return IPV6


@pytest.fixture(params=["http", "https"])
def release(cluster, request):
    release = HelmRelease(cluster, request.param, scheme=request.param)
    yield release
    release.helm("uninstall", "dwcp")


def serve_tls(release, values, folder):
    """Give the pods a certificate for their names; return the context of a client."""
    authority = Authority(folder)
    authority.init("novacron")
    names = [f"dwcp-{index}.dwcp-nodes.{release.namespace}.svc" for index in range(2)]
    authority.issue("eu-west", hosts=[*names, "127.0.0.1"])
    files = {"ca": "ca.pem", "cert": "eu-west.pem", "key": "eu-west.key"}
    release.add_secret("web", {name: (folder / name).read_text() for name in files.values()})
    paths = {key: f"/etc/dwcp/secrets/web/{name}" for key, name in files.items()}
    values["config"]["web"] = {"tls": paths}
    values |= {"secrets": ["web"], "env": [{"name": "DWCP_CA", "value": paths["ca"]}]}
    context = ssl.create_default_context(cafile=folder / "ca.pem")
    context.check_hostname = False  # the tests do not use the cluster's DNS
    return context


def test_an_update_is_harmless(cluster, release, show, tmp_path):
    (bootstrap,) = start_kafkas(cluster, f"kafka-{release.namespace}")
    state = REGION_VALUES["config"]["state"]
    values = {"config": {"region": "eu-west", "kafka": {"bootstrap": bootstrap}, "state": state}}
    values["config"]["web"] = {"plain": True}
    context = serve_tls(release, values, tmp_path) if release.scheme == "https" else None
    release.install(values)
    release.wait_until_updated()

    def update():
        release.kubectl("rollout", "restart", "statefulset/dwcp")
        release.wait_until_updated()

    disturbance = under_load(update, release.url, context=context)

    show(f"restart under IPv6, {release.scheme}", disturbance)
    disturbance.assert_harmless()
    release.wait_until_healthy()
