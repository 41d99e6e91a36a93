"""A snapshot may take long, but it may not stall or change on its way."""

import asyncio
import hashlib
import io

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from dwcp_client import Client, DwcpError, _snapshots

PIECE = bytes(range(256)) * 4
DATA = PIECE * 80


class SlowNode:
    """Moves one piece a second, and has one `fault`."""

    fault = ""

    async def put(self, request):
        if self.fault == "busy":
            self.fault = ""
            error = {"reason": "TooManyRequests", "message": ""}
            return web.json_response({"error": error}, status=429)
        digest = hashlib.sha256(b"x" if self.fault == "damage" else b"")
        for _ in range(request.content_length // len(PIECE)):
            digest.update(await request.content.readexactly(len(PIECE)))
            await self._pause(request)
        stored = {"index": 1, "sha256": digest.hexdigest()}
        return web.json_response({"last_index": 1, "snapshot": stored})

    async def get(self, request):
        headers = dict.fromkeys(
            ["DWCP-Snapshot-Index", "DWCP-Snapshot-Term", "DWCP-Log-Epoch"], "1"
        )
        headers["DWCP-Snapshot-SHA256"] = hashlib.sha256(DATA).hexdigest()
        response = web.StreamResponse(headers=headers)
        await response.prepare(request)
        for _ in range(len(DATA) // len(PIECE) - (self.fault == "damage")):
            await response.write(PIECE)
            await self._pause(request)
        return response

    async def _pause(self, request):
        await asyncio.sleep(3_600 if self.fault == "stall" else 1)
        if self.fault == "hang up":
            request.transport.abort()


@pytest.fixture
async def node(monkeypatch):
    pieces = _snapshots.Upload.pieces

    async def paced(upload):
        """The virtual network would take the whole upload at once."""
        async for piece in pieces(upload):
            yield piece
            await asyncio.sleep(1)

    monkeypatch.setattr(_snapshots, "_PIECE_BYTES", len(PIECE))
    monkeypatch.setattr(_snapshots.Upload, "pieces", paced)
    node = SlowNode()
    app = web.Application()
    app.add_routes([web.put("/logs/r/snapshot", node.put), web.get("/logs/r/snapshot", node.get)])
    async with TestServer(app) as server, Client(str(server.make_url(""))) as node.client:
        yield node


async def test_a_transfer_outlasts_the_timeout_and_a_busy_node(node):
    node.fault = "busy"
    await node.client.put_log_snapshot("r", DATA, index=1, term=1)
    assert (await node.client.get_log_snapshot("r", io.BytesIO())).size_bytes == len(DATA)


@pytest.mark.parametrize(
    ("fault", "reason"),
    [("damage", "BadAnswer"), ("stall", "Unreachable"), ("hang up", "Unreachable")],
)
async def test_a_broken_transfer_raises(node, fault, reason):
    node.fault = fault
    with pytest.raises(DwcpError) as upload:
        await node.client.put_log_snapshot("r", DATA, index=1, term=1)
    with pytest.raises(DwcpError) as download:
        await node.client.get_log_snapshot("r", io.BytesIO())
    assert (upload.value.reason, download.value.reason) == (reason, reason)
