"""Two linked regions for all tests that leave them as they were, and limits for all tests."""

from pathlib import Path

import pytest

from tests.harness.regions import running_regions

HANG_S = 900


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items):
    """Run the users of the shared regions last: even idle, these take a quarter of a core."""
    users = {item.path for item in items if "_shared_regions" in item.fixturenames}
    items.sort(key=lambda item: item.path in users)
    for item in items:
        is_ours = item.path.is_relative_to(Path(__file__).parent)
        if is_ours and not item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(HANG_S))


@pytest.fixture(scope="session")
def _shared_regions(tmp_path_factory):
    config = {"consensus": {"scopes": {"shared": "global"}}}
    with running_regions(tmp_path_factory.mktemp("cluster"), node_config=config) as regions:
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
