"""One federation in memory for each test file."""

import asyncio
import contextlib

import pytest_asyncio

from tests.harness.service_federation import Federation


@pytest_asyncio.fixture(scope="module")
async def running():
    async with contextlib.AsyncExitStack() as stack:
        federation = Federation(stack)
        await asyncio.gather(*(region.start() for region in federation.regions))
        yield federation


@pytest_asyncio.fixture
async def world(running):
    await running.heal()
    return running
