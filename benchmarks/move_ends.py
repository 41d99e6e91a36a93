"""Both ends of a measurement of moved images: links as nodes run them, and a plain copy.

python -m benchmarks.move_ends take HOST FOLDER [PORT] takes images and guests in
python -m benchmarks.move_ends give HOST FOLDER [PORT] `move NAME` begins one, `mark` tells of it
python -m benchmarks.move_ends save HOST FILE          saves what comes over one connection
python -m benchmarks.move_ends send HOST PORT FILE     sends a file over one
"""

import asyncio
import socket
import sys
from pathlib import Path
from typing import Any, Final

from benchmarks.link.node_ends import node_region
from benchmarks.link.worker import BLOCK_BYTES, answer_marks, run_end, serve_marks
from dwcp.config.region import LinkConfig
from dwcp.node.link_settings import stream_limits, stream_settings
from streams.links.io.stream_count import LinkSteering, Steered
from streams.move.mover import Mover
from streams.move.status import MoveOptions, MoveOrder
from tests.harness.links import shipping
from transport.session.events import LinkSettings

LINK: Final = LinkConfig()
SETTINGS: Final = LinkSettings(heartbeat_ms=LINK.heartbeat_ms, silence_ms=LINK.silence_ms)
PORT: Final = "7400"  # of the taking end; it has a network of its own


async def take(host: str, folder: str, port: str = PORT) -> None:
    """Take images and guests in until the parent ends."""
    region = node_region("b")
    region.address = f"{host}:{port}"
    region.mover = Mover(Path(folder), ["a"])
    region.mover.resume()
    async with region.listening(SETTINGS):
        answer_marks({}, dict)
        await asyncio.Event().wait()


async def give(host: str, folder: str, port: str = PORT) -> None:
    """Move images and guests as the parent says, until it ends."""
    region, mover, loop = node_region("a"), Mover(Path(folder), ["b"]), asyncio.get_running_loop()
    mover.resume()

    async def begin(name: str, *flags: str) -> dict[str, Any]:
        options = MoveOptions(skip_holes="--skip-holes" in flags)
        return dict(mover.start(MoveOrder(name, "b"), options).to_json())

    def move(words: list[str]) -> dict[str, Any]:
        return asyncio.run_coroutine_threadsafe(begin(*words), loop).result()

    steering = LinkSteering(Steered("a", "a-1", "b", region.log, stream_limits(LINK)))
    async with shipping(
        region,
        "b",
        f"{host}:{port}",
        settings=SETTINGS,
        streams=stream_settings(LINK),
        steer=steering.run,
        mover=mover,
    ) as link:
        answer_marks(
            {}, lambda: {"link": link.status.state, "moves": mover.to_json()}, {"move": move}
        )
        await asyncio.Event().wait()


def save(host: str, path: str) -> None:
    """Save what comes over one connection, and answer at its end."""
    with socket.create_server((host, 0)) as server, Path(path).open("wb") as file:
        first = {"port": server.getsockname()[1]}

        def wait(_: list[str]) -> dict[str, Any]:
            connection, _address = server.accept()
            with connection:
                while block := connection.recv(BLOCK_BYTES):
                    file.write(block)
            file.flush()
            return {}

        serve_marks(first, dict, {"wait": wait})


def send(host: str, port: str, path: str) -> None:
    """Send a file as the kernel does it best."""
    with socket.create_connection((host, int(port))) as connection, Path(path).open("rb") as file:
        connection.sendfile(file)


if __name__ == "__main__":
    if sys.argv[1] == "save":
        save(*sys.argv[2:])
    elif sys.argv[1] == "send":
        send(*sys.argv[2:])
    else:
        run_end(take, give)
