"""Two linked regions for all tests that leave them as they were."""

import pytest

from dwcp.demo.cluster import DemoCluster, DemoRegion
from tests.harness.regions import running_regions


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    """Run the regions `east` and `west`; key-space `shared` is global."""
    config = {"consensus": {"scopes": {"shared": "global"}}}
    with running_regions(tmp_path_factory.mktemp("cluster"), node_config=config) as cluster:
        yield cluster


@pytest.fixture
def east(cluster: DemoCluster) -> DemoRegion:
    """Return the region `east`."""
    return cluster.regions["east"]


@pytest.fixture
def west(cluster: DemoCluster) -> DemoRegion:
    """Return the region `west`."""
    return cluster.regions["west"]
