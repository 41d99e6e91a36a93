"""Work that a node can do without shows as a warning while it fails, and changes no verdict."""

import asyncio
from unittest.mock import AsyncMock, Mock, patch

import pytest
from structlog.testing import capture_logs

from connectors.log import FetchedBatches, NewRecord
from connectors.memory import MemoryLog
from connectors.retries import STEADY_S
from connectors.supervisor import Supervisor
from schemas.access_errors import KafkaAccessError
from streams import topics
from streams.links.io.baselines import Baselines, BaselineSettings
from streams.mirror.cutover.stray_groups import StrayGroups
from streams.mirror.model.copy_status import CATCHING_UP, CopyStatus, topic_row
from streams.mirror.status.outlook import MirrorOutlook
from streams.security.io.lease import Lease
from streams.security.residency import Residency
from streams.worker.batch_delivery import DeliveryReader
from streams.worker.fetch_pace import FetchPace
from tests.harness.simulated.nodes.world import LEAN, World
from tests.harness.waiting import pause_s

DENIED = KafkaAccessError("denied")
BEHIND = topic_row(
    "ams", "iad", "orders", {0: CopyStatus("ams.orders", CATCHING_UP, lag_records=9, offset=0)}
)


@pytest.fixture
def supervisor():
    return Supervisor(Mock())


@pytest.mark.long
async def test_a_node_that_may_not_write_its_samples_warns_and_stays_healthy():
    async def append(log, topic, *arguments, allowed=MemoryLog.append, **options):
        if topic == topics.LINKS:
            raise DENIED
        return await allowed(log, topic, *arguments, **options)

    state = {"state": {"partition_count": 2}}
    async with World(["east", "west"], settings=LEAN | state) as world:
        with patch.object(MemoryLog, "append", append):
            await world.start()
            await pause_s(8)
            problems = world["east"].node.product.status()["problems"]

    assert "link.sample_lost" in str(problems)
    assert {problem["severity"] for problem in problems} == {"warning"}


@pytest.mark.parametrize("error", [DENIED, KeyError("secret")])
async def test_failures_show_until_they_have_passed(supervisor, error):
    failing = AsyncMock(side_effect=error)
    log, rows = Mock(append=failing, inspect_topics=failing), [BEHIND]
    outlook = MirrorOutlook("ams", log, lambda: rows)
    outlook.observe(0)
    baselines = Baselines(
        "ams", "ams-1", log, [], BaselineSettings(), Residency(), Lease.within_process(), dict
    )
    strays = StrayGroups(Mock(region="iad"), Mock(), Mock())

    with supervisor.supervising(), patch.object(strays, "find", failing), capture_logs():
        await outlook.check_retention()
        await baselines._append([NewRecord(b"name", b"")])
        doubt = (await strays.recent(rows, [], 1)).doubts["ams"]

    assert doubt in ("denied", "unexpected KeyError: see this node's log")
    assert [warning.cause.endswith(doubt) for warning in supervisor.warnings] == [True] * 3
    assert supervisor.failures == []

    rows.clear()
    await outlook.check_retention()
    await pause_s(STEADY_S + 1)
    assert supervisor.warnings == []


async def test_fetching_state_is_not_optional(supervisor):
    followed = asyncio.Event()
    read = AsyncMock(return_value=[FetchedBatches(topics.STATE, 0, 0, 0, 0, [], DENIED)])
    shared = Mock(read=read, follow=lambda *_: followed.set())

    with supervisor.supervising():
        await DeliveryReader(Mock(shared_reader=shared), FetchPace()).read()
    await pause_s(0.5)

    cause = "fetch.failed, topic dwcp.state, partition 0: denied"
    assert supervisor.failures == [("state", cause, "")]
    await followed.wait()
    assert supervisor.failures == []
