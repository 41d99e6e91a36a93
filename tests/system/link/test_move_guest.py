"""What ends the move of a guest before it was given away: the guest goes on at the source."""

import asyncio
import json
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from streams.move import status
from tests.harness.movers import Movers

SOCKET_BYTES = 104  # of the 107 that a socket's path may have


class Monitor:
    """The monitor of a QEMU, and what it was told."""

    def __init__(self) -> None:
        self.answers: dict[str, Any] = {
            "query-block": [],
            "query-migrate": {"status": "cancelled"},
            "query-status": {"status": "paused"},
        }
        self.told: list[str] = []

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while line := await reader.readline():
            command = json.loads(line)["execute"]
            self.told.append(command)
            writer.write(json.dumps({"return": self.answers.get(command, {})}).encode() + b"\n")
        writer.close()


@pytest.fixture
async def ends() -> AsyncIterator[Movers]:
    with tempfile.TemporaryDirectory(prefix="guest-") as name:  # sockets have short paths
        made = Movers(Path(name))
        made.here.mkdir()
        yield made
        await made.close()


async def test_only_raw_disks_travel_along(ends: Movers) -> None:
    socket, qemu = ends.here / "web.qmp", Monitor()
    disk = {"file": str(ends.here / "web.img"), "drv": "qcow2", "ro": False}
    qemu.answers["query-block"] = [{"device": "virtio0", "inserted": disk}]
    async with await asyncio.start_unix_server(qemu.serve, socket), ends.linked():
        move = await ends.move(socket.name)

    assert (move.state, "is qcow2: make it raw" in move.reason) == (status.FAILED, True)
    assert qemu.told[-1] == "cont"


async def test_an_error_of_the_system_ends_the_move(ends: Movers) -> None:
    socket = ends.here / "q".ljust(SOCKET_BYTES - len(f"{ends.here}/"), "q")
    qemu = Monitor()
    async with await asyncio.start_unix_server(qemu.serve, socket), ends.linked():
        move = await ends.move(socket.name)  # the socket for its memory has a longer path

    assert (move.state, move.reason) == (status.FAILED, "AF_UNIX path too long")
    assert qemu.told[-1] == "cont"
