"""What is in deploy/ is accepted by the tools that it is for."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import click
import pytest

from dwcp.cli import main
from tests.harness.repository import ROOT

DEPLOY = ROOT / "deploy"
UNITS = sorted(path.name for path in (DEPLOY / "systemd").iterdir())


@pytest.mark.parametrize("name", UNITS)
def test_dwcp_accepts_the_command_of_the_unit(name):
    words = re.search(r"ExecStart=\S+ (.*)", (DEPLOY / "systemd" / name).read_text())[1].split()
    command = main
    while isinstance(command, click.Group):
        command = command.get_command(click.Context(command), words.pop(0))

    assert command.make_context("dwcp", words).params["log_json"]


@pytest.mark.parametrize("name", UNITS)
def test_systemd_accepts_the_unit(tmp_path: Path, name: str) -> None:
    program = shutil.which("systemd-analyze")
    if program is None:
        pytest.skip("there is no systemd-analyze")
    unit = tmp_path / name
    text = (DEPLOY / "systemd" / name).read_text()
    unit.write_text(text.replace("/usr/local/bin/dwcp", "/bin/true"))  # it has to be there
    found = subprocess.run([program, "verify", unit], capture_output=True, check=False)

    assert (found.returncode, found.stderr) == (0, b"")


def test_haproxy_accepts_its_file():
    program = shutil.which("haproxy", path=f"{os.environ['PATH']}:/usr/sbin")
    if program is None:
        pytest.skip("Debian's haproxy is not installed")

    subprocess.run([program, "-c", "-f", DEPLOY / "haproxy" / "haproxy.cfg"], check=True)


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
    assert set(re.findall(r"`(Dwcp\w+)`", (ROOT / "docs/monitoring.md").read_text())) >= alerts
