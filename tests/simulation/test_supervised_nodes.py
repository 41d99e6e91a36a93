"""A failing background task ends its node, or is tried again and shows in health meanwhile."""

import asyncio
import contextlib
from unittest.mock import patch

import pytest
from click.testing import CliRunner

from connectors.retries import BUG_PAUSE_MAX_S, STEADY_S
from dwcp.cli.status import status
from tests.harness.simulated.nodes.kafka import Outage
from tests.harness.simulated.nodes.world import LEAN, World
from tests.harness.waiting import pause_s
from tests.harness.web_node import ON, encrypted

SMALL = LEAN | {"state": {"partition_count": 2}}


def causes(node):
    modules = node.product.status()["modules"]
    return {name: module["cause"] for name, module in modules.items() if module["cause"]}


async def check(node):
    line = ["--check", "--json", "--url", node.url]
    return (await asyncio.to_thread(CliRunner().invoke, status, line)).exit_code


@contextlib.contextmanager
def bug_in(world, target, name):
    with patch.object(target, name, side_effect=KeyError("secret")):
        yield
    assert world.crashes, "its traceback is logged"
    world.crashes.clear()


async def recovers(node, within_s):
    await node.world.until(lambda: not causes(node), within_s, "health")


@pytest.mark.long_except("capacity")
@pytest.mark.parametrize("method", ["learn", "capacity"])
async def test_a_bug_in_forecasts_degrades_only_that_module_of_that_node(method):
    async with World(["east", "west"], settings=SMALL | {"forecast": ON}) as world:
        await world.start()
        node = world["east"].node
        await recovers(node, 10)

        with bug_in(world, node.module("forecast")._forecasts, method):
            async with world["east"].client() as dwcp:
                await dwcp.put("vm-17", {"power": "on"}, type="vm")
            await pause_s(4)
            assert node.is_running
            assert causes(node) == {
                "forecast": "forecast.failed: unexpected KeyError: see this node's log"
            }
            assert causes(world["west"].node) == {}
            assert (await node.get("/ready"))[0] == 200
            assert await check(node) == 1
            async with world.http.get(f"{node.url}/metrics") as metrics:
                assert 'dwcp_module_health{module="forecast"} 1' in await metrics.text()
            assert len(world.crashes) == 1

        await recovers(node, STEADY_S + 1)
        assert await check(node) == 0


@pytest.mark.long_except("_take")
@pytest.mark.parametrize("method", ["_take", "_topics"])
async def test_keys_are_followed_again_after_a_bug(tmp_path, method):
    settings = SMALL | encrypted(tmp_path, "patients")
    async with World(["east"], node_count=2, settings=settings) as world:
        await world.start()
        node = world["east"].node
        ours, theirs = (one.module("state").encryption for one in world["east"].nodes)
        text = await ours.encrypt("patients/17", b"name")

        with bug_in(world, ours, method):
            await theirs.encrypt("patients/18", b"name")
            await pause_s(11)
            assert "unexpected KeyError" in str(causes(node))
            await theirs.destroy("patients/17")

        await recovers(node, BUG_PAUSE_MAX_S + 1)
        assert ours.decrypt("patients/17", text) is None


@pytest.mark.parametrize(
    ("function", "module"),
    [
        ("streams.placement.agent.look_at_due", "placement"),
        ("streams.mirror.status.outlook.MirrorOutlook.observe", "mirror"),
        ("streams.web.console.routes.Console._look", "kafka"),
    ],
)
async def test_a_node_outlives_a_bug_in_work_that_can_begin_again(function, module):
    async with World(["east"], settings=SMALL | {"placement": ON, "mirror": ON}) as world:
        await world.start()
        node = world["east"].node
        with patch(function, side_effect=KeyError):
            await pause_s(6)
            assert node.is_running
            assert [*causes(node)] == [module]
        world.crashes.clear()
        await recovers(node, BUG_PAUSE_MAX_S)


@pytest.mark.parametrize("error", [KeyError, asyncio.CancelledError])
async def test_a_vital_task_does_not_end_without_its_node(error):
    async with World(["east"], settings=SMALL) as world:
        await world.start()
        node = world["east"].node
        node.may_fail = True
        with patch("streams.state.agents.Maintenance.collect_garbage", side_effect=error):
            await pause_s(10)
        world.crashes.clear()
        assert node.error


@pytest.mark.long
async def test_tasks_work_again_soon_after_an_outage_of_kafka():
    async with World(["east"], settings={"state": SMALL["state"]}) as world:
        await world.start()
        supervisor = world["east"].node.product._supervisor
        world["east"].kafka.outage = Outage.REFUSING
        await pause_s(61)
        assert supervisor.failures

        world["east"].kafka.outage = None
        await pause_s(2)
        assert supervisor.failures == []
