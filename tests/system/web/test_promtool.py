"""Prometheus's own linter reads the metrics of a linked node."""

import re
import shutil
import subprocess

import pytest

from tests.harness.waiting import until
from tests.harness.web_node import put, web_world

SUCCESSORS = {
    "dwcp_link_rtt_milliseconds": "dwcp_link_rtt_seconds",
    "dwcp_visible_milliseconds": "dwcp_visible_seconds",
}


def has_series(text, names):
    return all(f"\n{name}{{" in text for name in names)


def criticised_names(text):
    command = ["promtool", "check", "metrics"]
    checked = subprocess.run(command, input=text, capture_output=True, text=True, check=False)
    return set(re.findall(r"(?m)^\S+", checked.stderr))


@pytest.mark.long("the metrics in simulation/network/test_web.py")
@pytest.mark.skipif(not shutil.which("promtool"), reason="there is no promtool")
async def test_it_objects_only_to_released_names_that_have_a_successor():
    async with web_world(["east", "west"]) as world:
        east, west = world
        await world.start()

        async def metrics():
            async with west.node.client.get("/metrics") as answer:
                return await answer.text()

        async def has_delays():
            await east.node.write(put("vm", {}))
            return has_series(await metrics(), SUCCESSORS)

        await until(has_delays, 60, "a round trip and a replicated change")
        text = await metrics()

    assert criticised_names(text) == SUCCESSORS.keys()
    assert has_series(text, SUCCESSORS.values())
