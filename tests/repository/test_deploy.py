"""What is in deploy/ is accepted by the tools that it is for."""

import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import kubernetes_validate
import pytest
import yaml

from dwcp.config.region import load_config
from tests.harness.repository import ROOT

DEPLOY = ROOT / "deploy"
MANIFESTS: list[Any] = list(yaml.safe_load_all((DEPLOY / "kubernetes/region.yaml").read_text()))


@pytest.mark.parametrize(
    "manifest", MANIFESTS, ids=lambda one: f"{one['kind']}-{one['metadata']['name']}"
)
def test_kubernetes_knows_every_field(manifest: Any) -> None:
    kubernetes_validate.validate(manifest, "1.31", strict=True)


def test_each_node_makes_itself_a_configuration(tmp_path: Path) -> None:
    """The container's command, with folders of our own and without starting a node."""
    (tmp_path / "region.yaml").write_text(MANIFESTS[0]["data"]["region.yaml"])
    (container,) = MANIFESTS[-1]["spec"]["template"]["spec"]["containers"]
    made = tmp_path / "made.yaml"
    script = container["args"][0].replace("/etc/dwcp", str(tmp_path))
    script = re.sub("exec dwcp start.*", "", script.replace("/data/region.yaml", str(made)))
    subprocess.run(
        ["/bin/sh", "-euc", script], env={"POD": "dwcp-1", "PATH": "/usr/bin:/bin"}, check=True
    )

    config = load_config(made)
    assert config.node_name == "dwcp-1"
    assert config.web_url.endswith("//dwcp-1.dwcp-nodes:6066")


def test_systemd_accepts_the_unit(tmp_path: Path) -> None:
    program = shutil.which("systemd-analyze")
    if program is None:
        pytest.skip("there is no systemd-analyze")
    unit = tmp_path / "dwcp.service"
    text = (DEPLOY / "systemd/dwcp.service").read_text()
    unit.write_text(text.replace("/usr/local/bin/dwcp", "/bin/true"))  # it has to be there
    found = subprocess.run([program, "verify", unit], capture_output=True, check=False)

    assert (found.returncode, found.stderr) == (0, b"")


def test_promtool_accepts_the_alerts() -> None:
    program = shutil.which("promtool")
    if program is None:
        pytest.skip("there is no promtool: apt-get install prometheus")
    rules = DEPLOY / "prometheus" / "alerts.yaml"
    subprocess.run([program, "check", "rules", rules], check=True)
    subprocess.run([program, "test", "rules", rules.with_suffix(".test.yaml")], check=True)


def test_every_alert_has_a_firing_case_and_a_remedy():
    alerts = set(re.findall(r"alert: (\w+)", (DEPLOY / "prometheus/alerts.yaml").read_text()))
    cases = (DEPLOY / "prometheus/alerts.test.yaml").read_text()

    assert set(re.findall(r'alertname="(\w+)".*value: 1', cases)) == alerts
    assert set(re.findall(r"`(Dwcp\w+)`", (ROOT / "docs/runbook.md").read_text())) >= alerts
