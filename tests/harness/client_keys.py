"""The Python client, for tests that need only its keys."""

import contextlib

from dwcp_client import Client


@contextlib.asynccontextmanager
async def client_keys(url, **options):
    async with Client(url, **options) as client:
        yield client.keys
