"""Mirrors in virtual time."""

import pytest

from connectors.log import TopicSpec
from tests.harness.simulated.mirror_files import Processes
from tests.harness.simulated.mirror_orders import start_orders
from tests.harness.simulated.mirror_regions import SOURCE, Regions


@pytest.fixture
async def mirrors():
    """East and west, without topics or nodes. What a test starts in them ends with it."""
    regions = Regions()
    yield regions
    await regions.stop()


@pytest.fixture
async def regions(mirrors):
    """East has the topic `t`; each region has one node, and they are linked both ways."""
    mirrors.east.create(TopicSpec(SOURCE[0], 1))
    mirrors.start_both()
    return mirrors


@pytest.fixture
async def pair(mirrors):
    """As `regions`, but only east serves west."""
    mirrors.is_linked_back = False
    mirrors.east.create(TopicSpec(SOURCE[0], 1))
    mirrors.start_both()
    return mirrors


@pytest.fixture
async def copying(mirrors):
    """West has rules for `orders` and `payments` of east, and no link until a test opens one."""
    start_orders(mirrors)
    return mirrors


@pytest.fixture
def processes(mirrors):
    return Processes(mirrors)
