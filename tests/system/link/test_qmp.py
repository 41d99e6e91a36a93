"""A QEMU has ended only if nobody listens at its socket."""

import asyncio
import contextlib
import json
import socket

import pytest

from schemas.errors import MoveError
from streams.move.host import qmp


async def failure(path):
    with pytest.raises(MoveError) as caught:
        async with qmp.monitor(path):
            pass
    return caught.type


async def test_a_busy_qemu_has_not_ended(tmp_path_factory, monkeypatch):
    monkeypatch.setattr(qmp, "ANSWER_S", 0.01)
    path = tmp_path_factory.mktemp("qmp") / "socket"
    assert await failure(path) is qmp.GuestGoneError
    with socket.socket(socket.AF_UNIX) as busy:
        busy.bind(str(path))
        busy.listen(1)
        assert [await failure(path) for _ in range(5)] == [MoveError] * 5
    assert await failure(path) is qmp.GuestGoneError


async def test_the_nodes_of_a_long_backing_chain_fit_into_an_answer(tmp_path_factory):
    async def answer(reader, writer):
        with contextlib.closing(writer):
            for reply in ({}, nodes):
                asked = json.loads(await reader.readline())
                writer.write(json.dumps({"id": asked["id"], "return": reply}).encode() + b"\n")

    nodes = ["-" * 1_000 * depth for depth in range(60)]
    path = tmp_path_factory.mktemp("qmp") / "socket"
    async with await asyncio.start_unix_server(answer, path), qmp.monitor(path) as qemu:
        assert await qemu.ask("query-named-block-nodes") == nodes
