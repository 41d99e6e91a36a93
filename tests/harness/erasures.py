"""Runs `dwcp erase` at simulated nodes."""

import asyncio
import contextlib
import json
from unittest.mock import patch

from click.testing import CliRunner

from dwcp.cli.erase import erase as command


async def erase(node, subject, wait_s=0):
    """Run the command; return its exit code and report."""
    code, printed = await run_erase(node, subject, "--wait-s", str(wait_s), "--json")
    return code, json.loads(printed.splitlines()[-1])


async def run_erase(node, *arguments):
    """Run the command; return its exit code and what it has printed."""
    line = [*arguments, "--search-s", "5", "--url", node.url]
    # The spinner needs a real thread.
    with patch("rich.console.Console.status", lambda *_: contextlib.nullcontext()):
        done = await asyncio.to_thread(CliRunner().invoke, command, line, catch_exceptions=False)
    return done.exit_code, done.stdout


async def request_erasure(node, subject):
    """Only store the request, as a command does that dies then; return its id."""
    status, answer = await node.post("/keys/destroy", {"subject": subject, "erase": True})
    assert status == 200, answer
    return answer["request"]


async def carried_out(region, request_id, within_s=60):
    """Wait until a region has carried a request out, so that its writes are spared."""

    def is_done():
        entry = region.node.module("erasure").ledger.entries.get(request_id)
        return entry is not None and entry.report(region.name).is_carried_out

    await region.world.until(is_done, within_s, f"erasure in {region}")


async def finished(regions, within_s=120):
    """Wait until these regions have all requests, and know that they are finished among them."""
    names = {region.name for region in regions}

    def is_done():
        ledgers = [node.module("erasure").ledger.entries for r in regions for node in r.nodes]
        is_spread = all(entries.keys() == ledgers[0].keys() for entries in ledgers)
        return is_spread and all(e.is_finished(names) for one in ledgers for e in one.values())

    await next(iter(regions)).world.until(is_done, within_s, "end of the erasures")
