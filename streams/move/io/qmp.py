"""The monitor of a QEMU, by its socket: QMP, one JSON object a line."""

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any, Final, TypeVar

import structlog

from schemas.errors import MoveError

log = structlog.get_logger(__name__)

T = TypeVar("T")

ANSWER_S: Final = 30.0
RETRY_S: Final = 0.5
_LINE_BYTES_MAX: Final = 1 << 20


class GuestGoneError(MoveError):
    """No QEMU listens at the socket: it has ended."""


class Monitor:
    """A connection to a QEMU's monitor, which serves one at a time."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer

    async def ask(self, command: str, **arguments: Any) -> Any:
        """Run a command and return its answer.

        Raises:
            GuestGoneError: QEMU ended.
            MoveError: It refused, was silent for 30 s, or has not accepted the connection.
        """
        words = {"execute": command, "arguments": arguments}
        try:
            self._writer.write(json.dumps(words).encode() + b"\n")
            async with asyncio.timeout(ANSWER_S):
                while line := await self._reader.readline():
                    found = json.loads(line)
                    if "error" in found:
                        raise MoveError(f"QEMU, {command}: {found['error']['desc']}")
                    if "return" in found:  # else an event, or the greeting
                        return found["return"]
        except TimeoutError as error:
            raise MoveError(f"QEMU did not answer {command}") from error
        except ConnectionError as error:
            raise GuestGoneError(f"QEMU ended at {command}: {error}") from error
        except OSError as error:  # asyncio reports a full backlog only here
            raise MoveError(f"cannot send {command} to QEMU: {error}") from error
        raise GuestGoneError(f"QEMU ended at {command}")

    async def run_state(self) -> str:
        """Return what the guest does: `running`, `paused`, `inmigrate`, `postmigrate` ..."""
        status: str = (await self.ask("query-status"))["status"]
        return status


@contextlib.asynccontextmanager
async def monitor(path: Path) -> AsyncIterator[Monitor]:
    """Connect to the monitor at a socket.

    Raises:
        GuestGoneError: Nobody listens there.
        MoveError: Somebody else is connected, or the socket cannot be used now.
    """
    try:
        reader, writer = await asyncio.open_unix_connection(path, limit=_LINE_BYTES_MAX)
    except (FileNotFoundError, ConnectionRefusedError) as error:
        raise GuestGoneError(f"{path}: no QEMU listens there ({error.strerror})") from error
    except OSError as error:  # such as a full backlog: QEMU listens with a backlog of 1
        raise MoveError(f"{path}: cannot connect to QEMU ({error})") from error
    try:
        connected = Monitor(reader, writer)
        await connected.ask("qmp_capabilities")
        yield connected
    finally:
        writer.close()


async def insist(path: Path, action: Callable[[Monitor], Awaitable[T]]) -> T:
    """Use the monitor at a socket, again and again until it answers.

    Raises:
        GuestGoneError: There is no QEMU any more.
    """
    while True:
        try:
            async with monitor(path) as qemu:
                return await action(qemu)
        except GuestGoneError:
            raise
        except MoveError as error:
            log.warning("guest.silent", path=str(path), error=str(error))
            await asyncio.sleep(RETRY_S)
