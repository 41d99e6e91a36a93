"""Two linked regions in real pods. Each test goes on from the releases that the last one left."""

import pytest
import yaml

from dwcp.certs.authority import Authority
from tests.harness.chart import CHART
from tests.harness.containers.images import NODE_IMAGE
from tests.harness.kubernetes.cert_manager import issued_secret
from tests.harness.kubernetes.clients import under_load
from tests.harness.kubernetes.releases import HelmRelease, start_kafkas
from tests.harness.polling import eventually, polls
from tests.harness.releases import PREVIOUS, VERSIONS, cached_release

pytestmark = [pytest.mark.containers, pytest.mark.timeout(2_400)]  # with the images' builds

PREVIOUS_VERSION = VERSIONS[PREVIOUS]
TODAYS_RELEASE = (f"--set=image={NODE_IMAGE}", "--set=config.web.plain=true")
ZONE = "topology.kubernetes.io/zone"
HALT_S = 60  # longer than a good pod needs to start and count as available


@pytest.fixture(scope="module")
def certificates(tmp_path_factory):
    folder = tmp_path_factory.mktemp("certs")
    authority = Authority(folder)
    authority.init("novacron")
    authority.issue("eu-west")
    return {path.name: path.read_text() for path in folder.glob("*.*")}


def example_values(release, chart, peer):
    """Start the region's Kafka, and adapt the region.yaml that lies beside a chart."""
    (bootstrap,) = start_kafkas(release.cluster, f"kafka-{release.namespace}")
    values = yaml.safe_load((chart.parent / "region.yaml").read_text())
    values["config"] |= {
        "region": release.namespace,
        "kafka": {"bootstrap": bootstrap},
        "peers": {peer: f"dwcp-link.{peer}.svc:7400"},
        "residency": {"key_spaces": {"patients": ["eu-west"]}},
    }
    values["link"]["serviceType"] = "ClusterIP"
    return values


@pytest.fixture(scope="module")
def east(cluster, certificates):
    """Today's chart, with cert-manager's files, and what a strict cluster demands."""
    release = HelmRelease(cluster, "us-east")
    uri = "dwcp://novacron/region/us-east"
    release.add_secret(
        "dwcp-link", issued_secret(certificates["ca.pem"], certificates["ca.key"], uri)
    )
    release.kubectl("label", "node", "machine", f"{ZONE}=a")
    release.kubectl("create", "priorityclass", "replication", "--value=1000")
    demands = {
        "commonLabels": {"team": "platform"},
        "podLabels": {"tier": "data"},
        "priorityClassName": "replication",
        "topologySpreadConstraints": [{"topologyKey": ZONE, "whenUnsatisfiable": "DoNotSchedule"}],
    }
    release.install(example_values(release, CHART, "eu-west") | demands)
    return release


@pytest.fixture(scope="module")
def west(cluster, certificates):
    """The last release's chart, values and image."""
    release = HelmRelease(cluster, "eu-west")
    files = {"ca.pem": "ca.pem", "tls.crt": "eu-west.pem", "tls.key": "eu-west.key"}
    release.add_secret("dwcp-link", {key: certificates[name] for key, name in files.items()})
    chart = cached_release(PREVIOUS).root / "deploy/helm/dwcp"
    values = example_values(release, chart, "us-east")
    values["image"] = f"{NODE_IMAGE}:{PREVIOUS_VERSION}"
    release.install(values, chart)
    return release


@pytest.fixture
def loaded(west, east, show):
    """Return a function that changes eu-west under load, and leaves both regions healthy."""

    def loaded(name, change):
        def change_and_wait():
            change()
            west.wait_until_updated()

        disturbance = under_load(change_and_wait, west.url, east.url)
        show(name, disturbance)
        for release in (west, east):
            release.wait_until_healthy()
        return disturbance

    return loaded


def test_two_regions_link(west, east):
    for release in (west, east):
        release.wait_until_updated()
    for release in (west, east):
        release.wait_until_healthy()

    assert west.succeeds("dwcp", "state", "put", "vm-1", '{"power": "on"}')
    eventually(lambda: east.succeeds("dwcp", "state", "get", "vm-1"), "the replicated entity")
    assert east.pods("--selector=team=platform,tier=data") == ["dwcp-0", "dwcp-1"]


def assert_survives_a_typing_error(west, loaded, name):
    """A container of the old pod restarts, and the broken pod's machine is drained."""
    west.upgrade(*TODAYS_RELEASE, "--set=config.state.partiton_count=12")
    eventually(lambda: west.container("dwcp-1").get("restartCount", 0) > 1, "the broken pod")

    west.restart_container("dwcp-0")

    assert west.succeeds("dwcp", "state", "get", "vm-1")
    assert not west.can_evict("dwcp-0")
    assert west.can_evict("dwcp-1")
    loaded(name, lambda: west.helm("rollback", "dwcp")).assert_harmless()


def test_a_mistyped_upgrade_returns_to_the_last_release(west, loaded):
    assert_survives_a_typing_error(west, loaded, f"rollback to {PREVIOUS_VERSION}")

    assert PREVIOUS_VERSION in west.kubectl("exec", "dwcp-1", "--", "dwcp", "--version")


def test_an_upgrade_takes_the_last_releases_values(west, loaded):
    disturbance = loaded(f"upgrade from {PREVIOUS_VERSION}", lambda: west.upgrade(*TODAYS_RELEASE))

    # Its pods stop without a pause, so the Service may still send them a connection. That is
    # refused while the pod exists, and gets no answer once it is deleted.
    disturbance.assert_harmless(allowed=("Cannot connect", "Connection timeout"))
    assert PREVIOUS_VERSION not in west.kubectl("exec", "dwcp-0", "--", "dwcp", "--version")


def test_a_changed_setting_applies_although_the_pods_have_new_addresses(west, east, loaded):
    assert west.succeeds("dwcp", "state", "put", "patients/1", '{"ward": 4}')

    def loosen_rule():
        for release in (west, east):
            release.upgrade("--set=config.residency.key_spaces.patients={eu-west,us-east}")
        east.wait_until_updated()

    loaded("changed setting in both regions", loosen_rule).assert_harmless()

    eventually(lambda: east.succeeds("dwcp", "state", "get", "patients/1"), "the withheld entity")


def test_a_mistyped_setting_stops_only_one_pod(west, loaded):
    assert_survives_a_typing_error(west, loaded, "rollback of a mistyped setting")


def test_an_update_to_the_wrong_kafka_halts(cluster, west, loaded):
    (empty_kafka,) = start_kafkas(cluster, "kafka-empty")
    old_container = west.container("dwcp-0")

    def is_refused():
        return "region_log" in west.exec("dwcp-1", "dwcp", "status", "--json").stdout

    def move_and_roll_back():
        west.upgrade(f"--set=config.kafka.bootstrap={empty_kafka}")
        eventually(is_refused, "the peer's refusal")
        for _ in polls(HALT_S):
            assert not west.container("dwcp-1")["ready"]
        west.helm("rollback", "dwcp")

    loaded("wrong Kafka, and rollback", move_and_roll_back).assert_harmless()

    assert west.container("dwcp-0") == old_container
    cluster.output("kubectl", "delete", "pod", "kafka-empty", "--wait=false")


@pytest.mark.parametrize("count", [3, 2])
def test_scaling(west, loaded, count):
    def scale():
        west.upgrade(f"--set=replicas={count}")
        eventually(lambda: len(west.pods()) == count, f"{count} pods")

    loaded(f"scaling to {count} pods", scale).assert_harmless()

    shares = [west.status(pod)["partitions"] for pod in west.pods()]
    assert [*map(len, shares)] == [12 // count] * count


def test_a_killed_node_loses_nothing(west, loaded):
    disturbance = loaded("killed node, for comparison", lambda: west.restart_container("dwcp-0"))

    assert not [error for error in disturbance.errors if " add: " in error]
