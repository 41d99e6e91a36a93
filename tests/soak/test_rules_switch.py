"""Regions of 0.8.0 under merge rules 1 are upgraded node by node, which switches them."""

import asyncio
import contextlib
import os
import sys
from collections import Counter
from random import Random
from unittest.mock import patch

import pytest

import dwcp
from dwcp.client.http import get_json
from tests.harness.asking import shown
from tests.harness.regions import Regions, running
from tests.harness.releases import CURRENT, NINTH, cached_release
from tests.harness.upgrade import rules_switch
from tests.harness.upgrade.rules_switch import Writer, until_read, write_cases
from tests.harness.waiting import pause_s

BUSY_S = 3
# What a node may say while its region or its peer has nodes of both releases.
OLD_PROBLEMS = {"merge_rules", "merged_topic"}
NEW_PROBLEMS = {"merged_topic", "dead_letters"}


def is_well(status):
    """The writers' contested changes may have become dead letters."""
    return {problem["kind"] for problem in status["problems"]} <= {"dead_letters"}


async def restart(region, number, release, *, is_killed=False):
    node = region.nodes[number]
    await rules_switch.check_unrepaired(node)
    if is_killed:
        node.kill()
    await node.stop()
    with patch.dict(os.environ, release.env):
        await region.start_node(number)
    version = (await get_json(node.url, "/status"))["version"]
    assert (version == dwcp.__version__) == (release == CURRENT)


async def until_calm(regions):
    """Wait until nothing but the mix of releases troubles a node, and print what each says."""

    def is_calm(status):
        allowed = NEW_PROBLEMS if status["version"] == dwcp.__version__ else OLD_PROBLEMS
        return {problem["kind"] for problem in status["problems"]} <= allowed

    await asyncio.gather(*(rules_switch.until_directory_rests(one, BUSY_S) for one in regions))
    for node in (node for region in regions for node in region.nodes):
        status = await shown(node.url, "/status", is_calm)
        rules = status["merge_rules"]["in_force"]
        sys.stdout.write(f"  {node.name}, {status['version']}, {rules=}: {status['problems']}\n")


async def etags(region, entities):
    return [(await get_json(region.url, f"/state/{entity}"))["etag"] for entity in entities]


@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", [0, 1, 6, 7])  # each has another order of the nodes
async def test_random_writes_count_once_through_upgrades_kills_and_rollbacks(tmp_path, seed):
    old, cluster = cached_release(NINTH), Regions(tmp_path, node_count=2)
    east, west = regions = [*cluster.regions.values()]
    del east.nodes[1:]
    writers = [Writer(region, seed) for region in regions]
    places = [(east, 0), (west, 0), (west, 1)]
    Random(seed).shuffle(places)

    async with contextlib.AsyncExitStack() as stack:
        with patch.dict(os.environ, old.env):
            stack.enter_context(running(cluster))
        untouched = {}
        for writer in writers:
            await writer.connect(stack)
            untouched |= await write_cases(writer, f"old-{writer.region.name}", rules=1)
        await until_read(regions, untouched)
        earlier_etags = await etags(east, untouched)

        async with rules_switch.writing(writers):
            await pause_s(BUSY_S)
            for region, number in places:
                for release in (CURRENT, old, CURRENT):
                    await restart(region, number, release, is_killed=release == old)
                    sys.stdout.write(f"After a restart of {region.nodes[number].name}:\n")
                    await until_calm(regions)
        expected = untouched | rules_switch.modelled(writers)
        for writer in writers:
            expected |= await write_cases(writer, f"new-{writer.region.name}", rules=2)

        await until_read(regions, expected)
        for region in regions:
            assert await etags(region, untouched) == earlier_etags
            await rules_switch.until_verified(region)
            await rules_switch.until_merged(region)
            for node in region.nodes:
                await shown(node.url, "/status", is_well)
    sys.stdout.write(f"Changes: {dict(sum((one.counts for one in writers), Counter()))}\n")


@pytest.mark.timeout(600)
async def test_a_region_of_0_8_that_waits_for_its_peer_switches_once_that_is_upgraded(tmp_path):
    old, state = cached_release(NINTH), {}
    cluster = Regions(tmp_path, node_count=2, node_config={"state": state})
    east, west = regions = [*cluster.regions.values()]
    del east.nodes[1:]

    async with contextlib.AsyncExitStack() as stack:
        with patch.dict(os.environ, old.env):
            stack.enter_context(running(cluster))
        await (writer := Writer(east)).connect(stack)
        with patch.dict(state, merge_rules=2):
            await restart(east, 0, old)
        await shown(
            east.url, "/status", lambda s: "wait: region west" in s["modules"]["state"]["cause"]
        )
        expected = await write_cases(writer, "old", rules=1)
        await until_read(regions, expected)

        for number in range(2):
            await restart(west, number, CURRENT)
            await until_calm(regions)

        await shown(east.url, "/status", lambda status: status["merge_rules"]["in_force"] == 2)
        await until_read(regions, expected | await write_cases(writer, "new", rules=2))
        await shown(east.url, "/status", is_well)
