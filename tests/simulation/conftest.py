"""Mirrors in virtual time."""

import pytest

from connectors.log import TopicSpec
from tests.harness.simulated.mirror_clusters import SOURCE
from tests.harness.simulated.mirror_files import Processes
from tests.harness.simulated.mirror_orders import start_orders
from tests.harness.simulated.mirror_regions import Regions
from tests.harness.simulated.mirror_sessions import Sessions


@pytest.fixture
async def mirrors():
    """East and west, without topics or nodes. What a test starts in them ends with it."""
    async with Regions() as regions:
        yield regions


@pytest.fixture
async def regions(mirrors):
    """East has the topic `t`; each region has one node, and they are linked both ways."""
    mirrors.east.create(TopicSpec(SOURCE[0], 1))
    mirrors.start_both()
    return mirrors


@pytest.fixture
def processes(mirrors):
    return Processes(mirrors)


@pytest.fixture
async def sessions():
    """As `mirrors`, for bare `Mirror`s instead of nodes."""
    sessions = Sessions()
    yield sessions
    await sessions.stop()


@pytest.fixture
async def pair(sessions):
    """East has the topic `t`, and its mirror serves that of west."""
    sessions.is_linked_back = False
    sessions.east.create(TopicSpec(SOURCE[0], 1))
    sessions.start_both()
    return sessions


@pytest.fixture
async def copying(sessions):
    """West has rules for `orders` and `payments` of east, and no link until a test opens one."""
    start_orders(sessions)
    return sessions
