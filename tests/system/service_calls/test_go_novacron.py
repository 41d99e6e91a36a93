"""NovaCron's federation calls link two regions that have never met, and carry its messages."""

import asyncio
import os
import subprocess

from tests.harness.repository import ROOT
from tests.harness.simulated.nodes.seams import Timers
from tests.harness.web_node import ON, web_world


async def test_go_novacron_connects_new_peers():
    async with web_world(["east", "west"], Timers.NONE, edges=()) as world:
        variables = dict(os.environ)
        for region in world:
            (address,) = region.link_addresses
            region.configure(link={"plain": True, "listen": address}, mirror=ON)
            variables[f"{region.name.upper()}_URL"] = region.urls[0]
            variables[f"{region.name.upper()}_LINK"] = address
        world["west"].configure(hde={"enabled": False})
        await world.start()

        flags = ["-tags=live", "-count=1", "-timeout=200s", "-parallel=10"]  # they mostly wait
        command = ["go", "test", *flags, "./novacron"]
        folder = ROOT / "clients" / "go"
        tests = await asyncio.to_thread(subprocess.run, command, cwd=folder, env=variables)

    assert tests.returncode == 0
