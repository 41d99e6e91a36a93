"""A real cluster for each file, with the images of this commit and of the last release."""

import sys
import tempfile
from pathlib import Path

import pytest

from tests.harness.containers.engine import an_engine, docker
from tests.harness.containers.images import build_kafka, build_node, build_sandbox
from tests.harness.kubernetes.cluster import IPV4, a_cluster, check_machine, install_programs
from tests.harness.kubernetes.releases import HelmRelease
from tests.harness.releases import PREVIOUS, VERSIONS, cached_release


@pytest.fixture(scope="session")
def public_folder():
    """The cluster's user cannot read pytest's folders."""
    check_machine()
    with tempfile.TemporaryDirectory(prefix="dwcp-kubernetes-") as name:
        Path(name).chmod(0o755)
        yield Path(name)


@pytest.fixture(scope="session")
def programs(public_folder):
    install_programs(public_folder / "programs")
    return public_folder / "programs"


@pytest.fixture(scope="session")
def images(public_folder):
    archive = public_folder / "images.tar"
    previous = {"source": cached_release(PREVIOUS).root, "name": f"dwcp-node:{VERSIONS[PREVIOUS]}"}
    with an_engine() as engine:
        is_offline = engine.namespace is not None
        names = [
            build_node(engine.address, is_offline=is_offline),
            build_node(engine.address, is_offline=is_offline, **previous),
            build_kafka(engine.address),
            build_sandbox(engine.address),
        ]
        docker(engine.address, "save", f"--output={archive}", *names)
    archive.chmod(0o644)
    return archive


@pytest.fixture(scope="module")
def network():
    return IPV4


@pytest.fixture(scope="module")
def cluster(public_folder, programs, images, network):
    folder = public_folder / "cluster"
    with a_cluster(folder, programs, images, network) as cluster, cluster.inside():
        yield cluster


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item):
    """Show a failed test's pods, because the cluster ends with its file."""
    try:
        return (yield)
    except BaseException:
        for fixture in item.funcargs.values():
            if isinstance(fixture, HelmRelease):
                sys.stderr.write(fixture.describe())
        raise


@pytest.fixture
def show(capsys):
    """Return a function that adds a line to the stage's output."""

    def show(change, disturbance):
        with capsys.disabled():
            sys.stdout.write(f"\n{change}: {disturbance}\n")

    return show
