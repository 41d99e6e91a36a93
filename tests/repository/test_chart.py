"""What the Helm chart renders, and which values it refuses."""

import os
import subprocess

import kubernetes_validate
import pytest
import yaml

from dwcp.config.region import parse_config
from tests.harness.chart import REGION_VALUES, config_secret, helm, render
from tests.harness.repository import ROOT
from tests.harness.simulated.nodes.world import merged

FILE = "clusters = A, B\r\nA->B.topics = {{ x }}\\.é.*\nA.ssl.key.password = hunter2\n"
MIRROR = {"mirrorMaker": {"file": FILE, "target": "B"}, "config": {"web": {"plain": True}}}
EVERYTHING = MIRROR | {
    "replicas": 3,
    "config": {"web": {"port": 8443, "tls": {"cert": "web.pem", "key": "web.key"}}},
    "extraArgs": ["--region=B=us-east"],
    "secrets": ["kafka.login", "link"],
    "link": {"secret": "link", "serviceType": "ClusterIP", "serviceAnnotations": {"a": "1"}},
    "env": [{"name": "AWS_REGION", "value": "eu-west-1"}],
    "envFrom": [{"secretRef": {"name": "passwords"}}],
    "podMonitor": {"enabled": True, "labels": {"a": "1"}, "tlsConfig": {"serverName": "dr"}},
    "alerts": {"enabled": True, "labels": {"a": "1"}},
    "imagePullSecrets": [{"name": "registry"}],
    "serviceAccountName": "msk",
    "priorityClassName": "high",
    "commonLabels": {"team": "platform"},
    "podLabels": {"mesh": False},
    "topologySpreadConstraints": [{"topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"}],
    "podAnnotations": {"a": "1"},
    "nodeSelector": {"a": "1"},
    "tolerations": [{"operator": "Exists"}],
    "affinity": {"nodeAffinity": {}},
}


def pod_of(manifests):
    return manifests["StatefulSet", "dr"]["spec"]["template"]


def file_of(manifests, name):
    return config_secret(manifests)[1][name]


def started_config(values, folder, *, address="10.1.2.3", link_files=("ca.pem",)):
    """Run the script of pod 1 up to the start of the node, and return the node's settings."""
    manifests = render(values)
    (container,) = pod_of(manifests)["spec"]["containers"]
    files = {
        "etc/dwcp/config/node.yaml": file_of(manifests, "node.yaml").replace("/etc/", "etc/"),
        "dwcp": "#!/bin/sh\n",
        "python": "#!/bin/sh\necho >> waits\n",
        **{f"etc/dwcp/secrets/dwcp-link/{name}": "" for name in link_files},
    }
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
        (folder / name).chmod(0o700)
    shell, flags, script, name = container["command"]
    script = script.replace("/etc/", "etc/").replace("/data/", "")
    environment = {"PATH": f"{folder}:{os.defpath}", "POD": "dr-1", "POD_ADDRESS": address}
    subprocess.run([shell, flags, script, name], cwd=folder, env=environment, check=True)
    return yaml.safe_load((folder / "node.yaml").read_text())


def with_config(**sections):
    return REGION_VALUES | {"config": REGION_VALUES["config"] | sections}


@pytest.mark.parametrize("values", [MIRROR, REGION_VALUES, EVERYTHING])
def test_the_manifests_are_valid_and_select_the_pods(values):
    linted = helm("lint", "--strict", values=values)
    assert linted.returncode == 0, linted.stdout
    manifests = render(values)
    # A released StatefulSet has this selector, which no upgrade may change.
    labels = {"app.kubernetes.io/name": "dwcp", "app.kubernetes.io/instance": "dr"}
    assert labels.items() <= pod_of(manifests)["metadata"]["labels"].items()

    for (_, name), manifest in manifests.items():
        if not manifest["apiVersion"].startswith("monitoring.coreos.com"):
            kubernetes_validate.validate(manifest, "1.31", strict=True)
        if selector := manifest.get("spec", {}).get("selector"):
            one_pod = {"statefulset.kubernetes.io/pod-name": name.replace("-link", "")}
            assert selector.get("matchLabels", selector) == (
                one_pod if "-link-" in name else labels
            )


def test_the_example_has_one_link_address_for_all_pods():
    def link_services(**link):
        manifests = render(REGION_VALUES | {"link": REGION_VALUES["link"] | link})
        return {name for kind, name in manifests if kind == "Service" and "link" in name}

    assert link_services() == {"dr-link", "dr-link-0", "dr-link-1"}
    assert link_services(podServices=False) == {"dr-link"}


def test_an_edge_exposes_no_link_port(tmp_path):
    values = merged(REGION_VALUES, yaml.safe_load((ROOT / "deploy/helm/edge.yaml").read_text()))
    manifests = render(values)
    (container,) = pod_of(manifests)["spec"]["containers"]
    config = parse_config(started_config(values, tmp_path))

    assert {name for kind, name in manifests if kind == "Service"} == {"dr", "dr-nodes"}
    assert [port["name"] for port in container["ports"]] == ["http"]
    assert (config.link.listen, config.link.tls.is_given) == ("127.0.0.1:7400", True)


@pytest.mark.parametrize(("address", "host"), [("10.1.2.3", "10.1.2.3"), ("fd00::3", "[fd00::3]")])
def test_a_pod_advertises_its_address(tmp_path, address, host):
    config = parse_config(started_config(REGION_VALUES, tmp_path, address=address))

    assert (config.region, config.node_name) == ("eu-west", "dr-1")
    assert config.web_url == f"http://{host}:6066"
    assert not (tmp_path / "waits").exists()


def test_with_tls_a_pod_advertises_its_name_and_only_its_first_start_waits(tmp_path):
    values = with_config(web={"tls": {"cert": "web.pem", "key": "web.key"}})

    for _ in range(2):
        config = started_config(values, tmp_path)

    assert config["web"]["advertise"] == "https://dr-1.dr-nodes.kafka.svc:6066"
    assert (tmp_path / "waits").read_text() == "\n"


@pytest.mark.parametrize("names", [["ca.pem"], ["ca.crt"], ["ca.pem", "ca.crt"]])
def test_links_take_cert_managers_file_too(tmp_path, names):
    config = started_config(REGION_VALUES, tmp_path, link_files=names)

    assert config["link"]["tls"]["ca"].endswith(f"/dwcp-link/{names[0]}")


def test_labels_priority_and_spreading_reach_the_pods():
    manifests = render(EVERYTHING)
    pod = pod_of(manifests)
    selector = manifests["StatefulSet", "dr"]["spec"]["selector"]

    assert {manifest["metadata"]["labels"]["team"] for manifest in manifests.values()} == {
        "platform"
    }
    assert pod["metadata"]["labels"].items() >= {"team": "platform", "mesh": "false"}.items()
    assert pod["spec"]["priorityClassName"] == "high"
    (given,) = EVERYTHING["topologySpreadConstraints"]
    assert pod["spec"]["topologySpreadConstraints"] == [
        given | {"maxSkew": 1, "labelSelector": selector}
    ]


@pytest.mark.parametrize(
    ("kubernetes", "policy"), [("1.25.9", None), ("1.27.3-eks-1", "AlwaysAllow")]
)
def test_a_broken_pod_may_be_evicted_where_kubernetes_knows_that(kubernetes, policy):
    budget = render(MIRROR, kubernetes=kubernetes)["PodDisruptionBudget", "dr"]

    assert budget["spec"].get("unhealthyPodEvictionPolicy") == policy


def test_empty_sections_need_no_disk():
    assert render(with_config(consensus={"local": None}, move=None))


def test_the_links_certificate_can_serve_http(tmp_path):
    values = with_config(**yaml.safe_load((ROOT / "deploy/helm/https.yaml").read_text())["config"])

    config = parse_config(started_config(values, tmp_path))

    assert dict(config.web.tls) == dict(config.link.tls)
    assert not config.web.plain


def test_pods_listen_on_both_families_unless_the_values_say_otherwise(tmp_path):
    def addresses(**sections):
        manifests = render(with_config(**sections))
        config = parse_config(started_config(with_config(**sections), tmp_path))
        (container,) = pod_of(manifests)["spec"]["containers"]
        assert {"name": "link", "containerPort": 7400} in container["ports"]
        (url,) = (entry["value"] for entry in container["env"] if entry["name"] == "DWCP_URL")
        return config.web.bind, config.link.listen, url.removeprefix("http://")

    assert addresses() == ("*", "*:7400", "127.0.0.1:6066")
    only_ipv6 = {"web": {"bind": "::", "plain": True}, "link": {"listen": "[::]:7400"}}
    assert addresses(**only_ipv6) == ("::", "[::]:7400", "[::1]:6066")


@pytest.mark.parametrize("link", [{}, {"ipFamilyPolicy": "PreferDualStack"}])
def test_services_take_the_clusters_family_unless_links_are_to_have_both(link):
    manifests = render(REGION_VALUES | {"link": REGION_VALUES["link"] | link})

    for (kind, name), manifest in manifests.items():
        if kind == "Service":
            expected = link.get("ipFamilyPolicy") if "-link" in name else None
            assert manifest["spec"].get("ipFamilyPolicy") == expected


@pytest.mark.parametrize(
    "change",
    [
        {"mirrorMaker": {"file": FILE + "groups = g", "target": "B"}},
        {"config": MIRROR["config"] | {"kafka": {"client": {"password": "hunter2"}}}},
    ],
)
def test_changed_files_get_a_new_secret_which_only_new_pods_mount(change):
    before, after = render(MIRROR), render(MIRROR | change)
    (old_name, _), (new_name, _) = config_secret(before), config_secret(after)

    assert file_of(before, "mirrormaker") == FILE
    assert "hunter2" not in str([before, after])
    assert old_name != new_name
    assert new_name in str(pod_of(after))
    assert pod_of(render(MIRROR | {"replicas": 3})) == pod_of(before)


def test_prometheus_gets_all_alerts_and_the_job_that_they_select():
    manifests = render(EVERYTHING)
    alerts = (ROOT / "deploy/prometheus/alerts.yaml").read_text()
    monitor = manifests["PodMonitor", "dr"]["spec"]
    job = pod_of(manifests)["metadata"]["labels"][monitor["jobLabel"]]

    assert manifests["PrometheusRule", "dr"]["spec"] == yaml.safe_load(alerts)
    assert f'up{{job="{job}"}}' in alerts
    assert monitor["podMetricsEndpoints"][0]["scheme"] == "https"


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({}, "set mirrorMaker.file"),
        ({"config": {"region": "eu"}}, "config.kafka.bootstrap"),
        (MIRROR | {"image": ""}, "docker build"),
        ({"mirrorMaker": {"file": "mm2.properties", "target": "B"}}, "--set-file"),
        ({"mirrorMaker": {"file": FILE}}, "one target cluster"),
        ({"mirrorMaker": {"file": FILE, "target": "A,B"}}, "one target cluster"),
        (MIRROR | {"config": {"node": "same"}}, "in every pod"),
        (MIRROR | {"config": {}}, "config.web.plain=true"),
        (with_config(web={"plain": False}), "config.web.plain=true"),
        (with_config(consensus={"local": {"listen": "127.0.0.1:7500"}}), "consensus.local keeps"),
        (with_config(move={"folder": "/data/images"}), "move.folder holds"),
        (MIRROR | {"alerts": {"enable": True}}, "not allowed"),
        (REGION_VALUES | {"link": {}}, "link.secret"),
        (MIRROR | {"podLabels": {"app.kubernetes.io/name": "x"}}, "selects its pods by that label"),
        (MIRROR | {"commonLabels": {"costs": 1_234_567}}, "commonLabels/costs"),
    ],
)
def test_values_that_cannot_work_are_refused(values, message):
    done = helm("template", values=values)

    assert done.returncode == 1
    assert message in done.stderr
