"""The engine and the images, or the reason why there are none."""

import contextlib
import os
import shutil
import sys

import pytest
from testcontainers.core.config import testcontainers_config

from dwcp.testing.containers import IMAGE
from tests.harness.containers.engine import NoEngineError, an_engine
from tests.harness.containers.images import build_kafka, build_node, check_runs_containers


@pytest.fixture(scope="session")
def running_engine():
    with contextlib.ExitStack() as stack:
        try:
            engine = stack.enter_context(an_engine())
            if engine.namespace:
                check_runs_containers(engine.address)
        except NoEngineError as error:
            pytest.skip(f"no container engine: {error}")
        yield engine


@pytest.fixture
def engine(running_engine, monkeypatch):
    """The engine's address. The test runs in its network, so download in wider fixtures."""
    monkeypatch.setenv("DOCKER_HOST", running_engine.address)
    monkeypatch.setenv("TESTCONTAINERS_RYUK_DISABLED", "true")  # only a registry has its image
    monkeypatch.setattr(testcontainers_config, "ryuk_disabled", True)
    with running_engine.network():
        yield running_engine.address


def chosen_image(engine, variable):
    image = os.environ.get(variable)
    if image and engine.namespace:
        pytest.skip(f"{variable}={image}: the private engine pulls nothing, so set DOCKER_HOST")
    return image


@pytest.fixture(scope="session")
def kafka_image(running_engine):
    """DWCP_KAFKA_IMAGE, or else one built from this machine's Java, if containers can run that."""
    if image := chosen_image(running_engine, "DWCP_KAFKA_IMAGE"):
        return image
    return build_kafka(running_engine.address) if sys.platform == "linux" else IMAGE


@pytest.fixture(scope="session")
def node_image(running_engine):
    """DWCP_NODE_IMAGE, or else one built from the Dockerfile."""
    if image := chosen_image(running_engine, "DWCP_NODE_IMAGE"):
        return image
    is_offline = running_engine.namespace is not None
    has_tools = shutil.which("debootstrap") and shutil.which("dpkg-scanpackages")
    if is_offline and not (has_tools and sys.version_info[:2] == (3, 11)):
        pytest.skip("a base image without a registry needs debootstrap, dpkg-dev and Python 3.11")
    return build_node(running_engine.address, is_offline=is_offline)
