"""A watch whose socket is full."""

import asyncio
import json

import pytest

from streams.state.live import plain_watch
from tests.harness.waiting import until
from tests.harness.web_node import WebNode, entity


async def test_a_watcher_that_reads_too_slowly_is_told_so(
    node: WebNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It reads nothing while more is written than all buffers hold, and then 6 entities more."""
    monkeypatch.setattr(plain_watch, "WATCH_PENDING_MAX", 5)
    watchers = node.manager.view.watchers
    own = set(watchers)
    async with node.client.get("/watch") as response:
        (watcher,) = set(watchers) - own
        document = json.dumps({"text": "x" * 5_000_000})
        watcher([entity(f"large-{n}", document) for n in range(5)])
        await until(lambda: unsent_bytes(node) > 60_000, 60, "a full buffer")
        watcher([entity(f"small-{n}", "{}") for n in range(6)])
        async with asyncio.timeout(60):
            lines = (await response.text()).splitlines()

    assert json.loads(lines[-1])["error"]["reason"] == "TooSlow"
    assert set(watchers) == own


def unsent_bytes(node):
    """Return what the server's connections have written and not sent."""
    transports = (each.transport for each in node.connections)
    return sum(each.get_write_buffer_size() for each in transports if each is not None)
