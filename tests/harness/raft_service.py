"""Runs the Go tests of the hashicorp/raft adapter, and causes the faults that they ask for."""

import asyncio
import os
import signal

from aiohttp import web
from aiohttp.test_utils import TestServer

from tests.harness.repository import ROOT


async def run_raft_tests(urls, isolate, *go_flags, **faults):
    """`isolate` takes all regions that are cut off from now on; other faults a region or log."""
    isolated = set()

    async def cause(request):
        verb, region = request.match_info.values()
        if change := {"cut": isolated.add, "heal": isolated.remove}.get(verb):
            change(region)
            await isolate(isolated)
        elif verb in faults:
            await faults[verb](region)
        else:
            raise web.HTTPNotFound
        return web.Response()

    app = web.Application()
    app.router.add_post("/{verb}/{region}", cause)
    async with TestServer(app) as server:
        variables = {f"{name.upper()}_URL": url for name, url in urls.items()}
        tests = await asyncio.create_subprocess_exec(
            *("go", "test", "-tags=live", "-count=1", "-parallel=8", "-failfast", "-v"),
            *go_flags,
            cwd=ROOT / "clients" / "go" / "raft",
            env=os.environ | variables | {"FAULTS_URL": str(server.make_url(""))},
            process_group=0,
        )
        try:
            assert await tests.wait() == 0
        finally:
            if tests.returncode is None:
                os.killpg(tests.pid, signal.SIGKILL)
                await tests.wait()
