"""Three regions are upgraded under writes, switch to merge rules 2, and lose owners."""

import asyncio
import contextlib
import os
import sys
from unittest.mock import patch

from click.testing import CliRunner

from dwcp.cli import main
from tests.harness.asking import shown
from tests.harness.regions import Regions, running
from tests.harness.releases import PREVIOUS, unpack_release
from tests.harness.upgrade.rules_switch import upgrade_and_switch


async def test_three_regions_read_as_before_and_then_as_plain_json(tmp_path):
    names = ("east", "west", "south")
    entities, increments = await upgrade_and_switch(tmp_path, names, busy_s=3, kills=3)
    sys.stdout.write(f"{entities:,} entities and {increments:,} increments are exact\n")


async def test_a_region_waits_for_each_of_its_nodes(tmp_path):
    state = {"merge_rules": 1}
    cluster = Regions(tmp_path, ("eu-west",), node_count=2, node_config={"state": state})
    region = cluster.regions["eu-west"]
    url = region.nodes[1].url

    async def restart(number, merge_rules):
        state["merge_rules"] = merge_rules
        await region.nodes[number].stop()
        await region.start_node(number)

    async def until_waiting(text):
        status = await shown(url, "/status", lambda s: text in s["modules"]["state"]["cause"])
        assert status["merge_rules"]["in_force"] == 1
        printed = await asyncio.to_thread(CliRunner().invoke, main, ["status", "--url", url])
        assert text in " ".join(printed.stdout.split())
        sys.stdout.write(printed.stdout)

    with contextlib.ExitStack() as stack:
        with patch.dict(os.environ, unpack_release(PREVIOUS, tmp_path).env):
            stack.enter_context(running(cluster))
        await restart(1, 2)
        await until_waiting("node eu-west-1 has `state.merge_rules: 1`")
        await restart(0, 2)
        await cluster.wait_for_rules()
