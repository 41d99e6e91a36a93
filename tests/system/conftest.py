"""Two linked regions for all tests that leave them as they were, and limits for all tests."""

from pathlib import Path

import pytest

from tests.harness.regions import running_regions

HANG_S = 900
# These run until pytest ends. Even idle, two regions take a quarter of a core.
SHARED_SERVERS = ("kafka_broker", "broker_pool", "_shared_regions")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items):
    """Order the files so that shared servers start late, and the costliest last."""
    ranks = {
        item.path: rank
        for rank, fixture in enumerate(SHARED_SERVERS, start=1)
        for item in items
        if fixture in item.fixturenames
    }
    items.sort(key=lambda item: ranks.get(item.path, 0))
    for item in items:
        is_ours = item.path.is_relative_to(Path(__file__).parent)
        if is_ours and not item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(HANG_S))


@pytest.fixture(scope="session")
def _shared_regions(tmp_path_factory, broker_pool):
    folder = tmp_path_factory.mktemp("cluster")
    config = {"consensus": {"scopes": {"shared": "global"}}}
    with running_regions(folder, make_broker=broker_pool.lend, node_config=config) as regions:
        yield regions


@pytest.fixture(scope="session")
def cluster(_shared_regions):
    """The regions `east` and `west`; key-space `shared` is global."""
    return _shared_regions


@pytest.fixture
def east(cluster):
    return cluster.regions["east"]


@pytest.fixture
def west(cluster):
    return cluster.regions["west"]
