"""A service's own tests use the installed wheel's fixture, with Kafka in containers."""

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.harness.containers.engine import docker
from tests.harness.installing import install_wheel
from tests.harness.plugin import run_example
from tests.harness.repository import ROOT

SERVICE = Path(__file__).with_name("service")


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    """The service's folder, with its Go producer built."""
    go = shutil.which("go") or pytest.skip("Go is not installed")
    folder = tmp_path_factory.mktemp("service")
    shutil.copy(SERVICE / "inventory.py", folder)
    shutil.copy(SERVICE / "check_inventory.py", folder / "test_inventory.py")
    command = [go, "build", "-o", folder / "producer", SERVICE / "producer.go"]
    subprocess.run(command, cwd=ROOT / "clients" / "go", check=True)
    return folder


@pytest.fixture(scope="module")
def python(tmp_path_factory):
    return install_wheel(tmp_path_factory.mktemp("venv"), "testing")


@pytest.mark.long("programs/test_pytest_plugin.py, on the embedded Kafka")
def test_the_examples_and_a_go_and_faust_service_pass(kafka_image, project, python, engine):
    def containers_and_volumes():
        return docker(engine, "ps", "--all", "--quiet"), docker(engine, "volume", "ls", "--quiet")

    before = containers_and_volumes()

    output = run_example(project, python, DWCP_KAFKA_IMAGE=kafka_image)

    assert "back end: containers" in output
    assert "test_inventory.py ." in output
    assert containers_and_volumes() == before
