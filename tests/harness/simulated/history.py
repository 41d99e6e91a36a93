"""Commands about the past, typed at simulated nodes."""

import asyncio
import json
from unittest.mock import patch

from connectors.timing import wall_ms
from dwcp.cli import terminal
from schemas.past_times import time_text
from tests.harness.cli import typed


async def moment():
    """Return a time that lies between the earlier writes and the later ones."""
    await asyncio.sleep(0.05)
    time = time_text(wall_ms())
    await asyncio.sleep(0.05)
    return time


async def write(region, *changes):
    for change in changes:
        status, answer = await region.node.post("/state", change)
        assert status == 200, answer


def put(entity_id, document, **more):
    return {"entity": entity_id, "document": document, **more}


async def dump(region, options=""):
    done = await typed(f"state dump {options}", region.node)
    assert done.exit_code == 0, done.output
    lines = [json.loads(line) for line in done.stdout.splitlines()]
    by_id = {line.pop("entity"): line for line in lines}
    assert len(by_id) == len(lines)
    return by_id


async def documents(region, options=""):
    return {name: line["document"] for name, line in (await dump(region, options)).items()}


async def undo(region, options, exit_code=0):
    """Undo. Without `--yes`, the plan is confirmed at a terminal."""
    with patch.object(terminal, "is_at_terminal", return_value=True):
        done = await typed(f"state undo {options} --json", region.node, reply="y\n")
    assert done.exit_code == exit_code, done.output
    await asyncio.sleep(1)  # for the other regions
    return json.loads(done.stdout.splitlines()[-1])


async def refusal(region, line):
    done = await typed(f"state {line} --json", region.node)
    assert done.exit_code in (2, 3), done.output
    return json.loads(done.stdout.splitlines()[-1])["error"]["message"]
