"""What the Helm chart renders, and which values it refuses."""

import base64
import os
import subprocess

import kubernetes_validate
import pytest
import yaml

from dwcp.config.region import parse_config
from tests.harness.chart import REGION_VALUES, helm, render
from tests.harness.repository import ROOT

FILE = "clusters = A, B\r\nA->B.topics = {{ x }}\\.é.*\nA.ssl.key.password = hunter2\n"
MIRROR = {"mirrorMaker": {"file": FILE, "target": "B"}}
IPV4 = "0.0.0.0"  # noqa: S104 - nothing listens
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
    "podAnnotations": {"a": "1"},
    "nodeSelector": {"a": "1"},
    "tolerations": [{"operator": "Exists"}],
    "affinity": {"nodeAffinity": {}},
}


def pod_of(manifests):
    return manifests["StatefulSet", "dr"]["spec"]["template"]


def file_of(manifests, name):
    return base64.b64decode(manifests["Secret", "dr-config"]["data"][name]).decode()


@pytest.mark.parametrize("values", [MIRROR, REGION_VALUES, EVERYTHING])
def test_the_manifests_are_valid_and_select_the_pods(values):
    linted = helm("lint", "--strict", values=values)
    assert linted.returncode == 0, linted.stdout
    manifests = render(values)
    labels = pod_of(manifests)["metadata"]["labels"]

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


def test_the_example_makes_a_configuration():
    text = file_of(render(REGION_VALUES), "node.yaml").replace("@POD@", "dr-1")
    config = parse_config(yaml.safe_load(text))

    assert (config.region, config.node_name) == ("eu-west", "dr-1")
    assert config.web_url.endswith("//dr-1.dr-nodes.kafka.svc:6066")


def test_pods_listen_on_both_families_unless_the_values_say_otherwise():
    def addresses(**sections):
        manifests = render(REGION_VALUES | {"config": REGION_VALUES["config"] | sections})
        config = parse_config(yaml.safe_load(file_of(manifests, "node.yaml").replace("@POD@", "a")))
        (container,) = pod_of(manifests)["spec"]["containers"]
        assert {"name": "link", "containerPort": 7400} in container["ports"]
        (url,) = (entry["value"] for entry in container["env"] if entry["name"] == "DWCP_URL")
        return config.web.bind, config.link.listen, url.removeprefix("http://")

    assert addresses() == ("*", "*:7400", "127.0.0.1:6066")
    only_ipv6 = {"web": {"bind": "::"}, "link": {"listen": "[::]:7400"}}
    assert addresses(**only_ipv6) == ("::", "[::]:7400", "[::1]:6066")


@pytest.mark.parametrize(
    ("version", "host"), [("0.5.0", IPV4), ("0.6.0", IPV4), ("0.7.0", "*"), ("0.10.0", "*")]
)
def test_an_earlier_image_gets_an_address_that_it_knows(tmp_path, version, host):
    manifests = render(REGION_VALUES)
    (container,) = pod_of(manifests)["spec"]["containers"]
    (tmp_path / "given.yaml").write_text(file_of(manifests, "node.yaml"))
    (tmp_path / "dwcp").write_text(f"#!/bin/sh\necho dwcp, version {version}\n")
    (tmp_path / "dwcp").chmod(0o700)
    shell, flags, script, name = container["command"]
    script = script.replace("/etc/dwcp/config/node.yaml", "given.yaml").replace("/data/", "")

    environment = {"PATH": f"{tmp_path}:{os.defpath}", "POD": "dr-0"}
    subprocess.run([shell, flags, script, name], cwd=tmp_path, env=environment, check=True)

    config = yaml.safe_load((tmp_path / "node.yaml").read_text())
    assert (config["web"]["bind"], config["link"]["listen"]) == (host, f"{host}:7400")


@pytest.mark.parametrize("link", [{}, {"ipFamilyPolicy": "PreferDualStack"}])
def test_services_take_the_clusters_family_unless_links_are_to_have_both(link):
    manifests = render(REGION_VALUES | {"link": REGION_VALUES["link"] | link})

    for (kind, name), manifest in manifests.items():
        if kind == "Service":
            expected = link.get("ipFamilyPolicy") if "-link" in name else None
            assert manifest["spec"].get("ipFamilyPolicy") == expected


def test_the_file_arrives_unchanged_in_a_secret_and_a_change_restarts_the_pods():
    manifests = render(MIRROR)
    changed = render({"mirrorMaker": {"file": FILE + "groups = g", "target": "B"}})

    assert file_of(manifests, "mirrormaker") == FILE
    assert "hunter2" not in str(manifests)
    assert pod_of(changed) != pod_of(manifests)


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
        (MIRROR | {"alerts": {"enable": True}}, "not allowed"),
        (REGION_VALUES | {"link": {}}, "link.secret"),
    ],
)
def test_values_that_cannot_work_are_refused(values, message):
    done = helm("template", values=values)

    assert done.returncode == 1
    assert message in done.stderr
