"""The monitor of a QEMU, by its socket: QMP, one JSON object a line."""

import asyncio
import contextlib
import json
import socket
import struct
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeVar

import psutil
import structlog

from schemas.errors import MoveError

log = structlog.get_logger(__name__)

T = TypeVar("T")

ANSWER_S: Final = 30.0
STREAM_SILENT_S: Final = 60.0  # QEMU flushes the guest's disks before the last block
RETRY_S: Final = 0.5
POLL_S: Final = 0.01
_ENDED: Final = (None, "none", "completed", "failed", "cancelled")
_WAKE: Final = "send it SIGCONT, and then the monitor command `stop` if its guest is to stay paused"
_SILENT: Final = f"it hangs, or another program holds its monitor; if it is under SIGSTOP, {_WAKE}"
_CREDENTIALS: Final = struct.Struct("iII")  # pid, uid, gid
_NBD_NAME_BYTES_MAX: Final = 4_096
_LINE_BYTES_MAX: Final = 256 << 20  # the list of nodes grows with the square of a chain


class GuestGoneError(MoveError):
    """No QEMU listens at the socket: it has ended."""


class CommandError(MoveError):
    """QEMU refused a command."""


class DiskError(MoveError):
    """A disk of QEMU answered with an error."""


class Memory(NamedTuple):
    """How far a migration is with the guest's memory. Pages of zeros count in full."""

    done_bytes: int = 0
    left_bytes: int = 0
    passes: int = 0
    throttle_percent: int = 0


class Moment(NamedTuple):
    """A point in a migration, by its own clock."""

    setup_ms: int
    total_ms: int
    passes: int


class Migration(NamedTuple):
    """The answer to `query-migrate`.

    Attributes:
        has_sent: It is a completed outgoing migration.
        statistics: Its times and page counts, which tell it from another: QEMU gives it no id.
    """

    status: str | None
    error: str | None
    has_sent: bool
    statistics: tuple[int, ...]
    is_listening: bool
    blockers: list[str]
    memory: Memory
    moment: Moment
    downtime_ms: int

    @property
    def has_ended(self) -> bool:
        """Whether none is under way."""
        return self.status in _ENDED

    def was_paused_at(self, moment: Moment) -> bool:
        """Tell whether this completed migration had the guest paused at that moment."""
        end = self.moment
        is_within = end.total_ms - self.downtime_ms <= moment.total_ms <= end.total_ms
        is_last_pass = end.passes - moment.passes in (0, 1)  # QEMU 11 counts none in the pause
        return is_within and is_last_pass and end.setup_ms == moment.setup_ms

    def failure(self) -> MoveError:
        """Return QEMU's reason why it did not complete."""
        return MoveError(f"QEMU's migration ended: {self.error or self.status}")


def own_name(move_id: str, part: int | str) -> str:
    """Return a name for something that a move adds to a QEMU."""
    return f"dwcp-{move_id}-{part}"


def is_own(name: str, move_id: str) -> bool:
    """Tell whether `own_name` made a name for this move."""
    return name.startswith(f"dwcp-{move_id}-")


def peer_pid(connection: socket.socket) -> int:
    """Return the process id at the other end of a Unix socket; 0 if that is hidden."""
    if not hasattr(socket, "SO_PEERCRED"):
        return 0
    found = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    return int(_CREDENTIALS.unpack(found)[0])


@contextlib.asynccontextmanager
async def deadline(failure: str, timeout_s: float | None = None) -> AsyncIterator[None]:
    """Bound a wait for QEMU, by default to `ANSWER_S`; raises `MoveError` with this text."""
    timeout_s = timeout_s or ANSWER_S
    try:
        async with asyncio.timeout(timeout_s):
            yield
    except TimeoutError as error:
        raise MoveError(f"{failure} within {timeout_s:g} s") from error


class Monitor:
    """A connection to a QEMU's monitor, which serves one at a time.

    Attributes:
        stopped_at_s: Unix time at which the guest was seen to stop, unless it has resumed.
    """

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        self.stopped_at_s: float | None = None

    @property
    def pid(self) -> int:
        """QEMU's process id; 0, as the kernel says it, if that is hidden from this node."""
        if self._writer.is_closing():
            raise GuestGoneError("QEMU ended")
        return peer_pid(self._writer.get_extra_info("socket"))

    async def ask(self, command: str, **arguments: Any) -> Any:
        """Run a command and return its answer.

        Raises:
            GuestGoneError: QEMU ended.
            MoveError: It refused, was silent for 30 s, or has not accepted the connection.
        """
        # QEMU may send us the answer that the client before us did not wait for.
        words = {"execute": command, "arguments": arguments, "id": uuid.uuid4().hex}
        if self._writer.is_closing():  # uvloop would raise RuntimeError
            raise GuestGoneError(f"QEMU ended before {command}")
        try:
            self._writer.write(json.dumps(words).encode() + b"\n")
            async with asyncio.timeout(ANSWER_S):
                while line := await self._reader.readline():
                    found = self._parse(line)
                    if found.get("id") != words["id"]:
                        continue
                    if "error" in found:
                        raise CommandError(f"QEMU, {command}: {found['error']['desc']}")
                    return found["return"]
        except TimeoutError as error:
            raise MoveError(f"QEMU did not answer {command}: {self._explain_silence()}") from error
        except ValueError as error:
            raise MoveError("the socket does not speak QMP: name that of -qmp") from error
        except ConnectionError as error:
            raise GuestGoneError(f"QEMU ended at {command}: {error}") from error
        except OSError as error:
            raise MoveError(f"cannot send {command} to QEMU: {error}") from error
        raise GuestGoneError(f"QEMU ended at {command}")

    def _explain_silence(self) -> str:
        with contextlib.suppress(psutil.Error, OSError, GuestGoneError):
            if self.pid and psutil.Process(self.pid).status() == psutil.STATUS_STOPPED:
                return f"its process {self.pid} is under SIGSTOP; {_WAKE}"
        return _SILENT

    async def wait_for_event(self, timeout_s: float = POLL_S) -> None:
        """Sleep, but wake as soon as QEMU says something. The next command meets any error."""
        with contextlib.suppress(OSError):
            async with asyncio.timeout(timeout_s):
                self._parse(await self._reader.readline() or b"{}")

    def _parse(self, line: bytes) -> dict[str, Any]:
        found: dict[str, Any] = json.loads(line)
        match found:
            case {"event": "STOP", "timestamp": time}:
                self.stopped_at_s = time["seconds"] + time["microseconds"] / 1e6
            case {"event": "RESUME"}:
                self.stopped_at_s = None
        return found

    async def run_state(self) -> str:
        """Return what the guest does: `running`, `paused`, `inmigrate`, `postmigrate` ..."""
        status: str = (await self.ask("query-status"))["status"]
        return status

    async def migration(self) -> Migration:
        """Return the state of the latest migration, in either direction."""
        found = await self.ask("query-migrate")
        total_ms = found.get("total-time", 0)
        setup_ms = found.get("setup-time", 0)
        downtime_ms = found.get("downtime", 0)
        ram = found.get("ram", {})
        pages = [ram.get(name, 0) for name in ("normal", "duplicate")]
        memory = Memory(
            done_bytes=sum(pages) * ram.get("page-size", 0),
            left_bytes=ram.get("remaining", 0),
            passes=ram.get("dirty-sync-count", 0),
            throttle_percent=found.get("cpu-throttle-percentage", 0),
        )
        return Migration(
            status=found.get("status"),
            error=found.get("error-desc"),
            has_sent=found.get("status") == "completed" and "ram" in found,
            statistics=(total_ms, setup_ms, downtime_ms, *pages),
            is_listening="socket-address" in found,
            blockers=found.get("blocked-reasons", []),
            memory=memory,
            moment=Moment(setup_ms, total_ms, memory.passes),
            downtime_ms=downtime_ms,
        )

    async def ended_migration(self, statuses: Collection[str | None] = _ENDED) -> Migration:
        """Wait until the migration has one of these statuses, and the run state has followed."""
        async with deadline("QEMU's migration did not end"):
            while True:
                migration = await self.migration()
                if migration.status in statuses and await self.run_state() != "finish-migrate":
                    return await self.migration()  # its times are final only now
                await asyncio.sleep(POLL_S)

    async def has_capability(self, name: str) -> bool:
        """Tell whether a migration capability is on."""
        return {"capability": name, "state": True} in await self.ask("query-migrate-capabilities")

    async def set_capability(self, name: str, *, is_on: bool) -> None:
        """Switch a migration capability."""
        wanted = {"capability": name, "state": is_on}
        await self.ask("migrate-set-capabilities", capabilities=[wanted])

    async def downtime_limit_ms(self) -> int:
        """Return how long a pause QEMU aims at."""
        return int((await self.ask("query-migrate-parameters"))["downtime-limit"])

    async def set_downtime_limit(self, limit_ms: int) -> None:
        """Change that, also during a migration."""
        await self.ask("migrate-set-parameters", **{"downtime-limit": limit_ms})

    async def activate_disks(self) -> None:
        """Make a paused guest take its disks after a migration, as `cont` would.

        Until then QEMU holds no image lock, and another migration aborts it.
        """
        for node in await self.ask("query-named-block-nodes"):
            await self.activate(node["node-name"])

    async def activate(self, node: str) -> None:
        """Activate a node, and those below it.

        QEMU 7.2 has no command for this, but activates a node that it is asked to export. It then
        refuses the export, whose name is too long.
        """
        export = {"type": "nbd", "id": "dwcp", "name": "-" * (_NBD_NAME_BYTES_MAX + 1)}
        with contextlib.suppress(CommandError):
            await self.ask("block-export-add", **export, **{"node-name": node})

    async def node_bytes(self, node: str) -> int:
        """Return the size of a node, or raise `CommandError`."""
        for found in await self.ask("query-named-block-nodes"):
            if found["node-name"] == node:
                return int(found["image"]["virtual-size"])
        raise CommandError(f"QEMU no longer has the node {node}")


@contextlib.asynccontextmanager
async def monitor(path: Path) -> AsyncIterator[Monitor]:
    """Connect to the monitor at a socket.

    Raises:
        GuestGoneError: Nobody listens there.
        MoveError: Somebody else is connected, or the socket cannot be used now.
    """
    try:
        reader, writer = await asyncio.open_unix_connection(
            sock=await _connect(path), limit=_LINE_BYTES_MAX
        )
    except (FileNotFoundError, ConnectionRefusedError) as error:
        raise GuestGoneError(f"{path}: no QEMU listens there ({error.strerror})") from error
    except OSError as error:
        raise MoveError(f"{path}: cannot connect to QEMU ({error})") from error
    try:
        connected = Monitor(reader, writer)
        await connected.ask("qmp_capabilities")
        yield connected
    finally:
        writer.close()


async def _connect(path: Path) -> socket.socket:
    """Wait for a place in QEMU's backlog, which two other clients fill."""
    try:
        async with asyncio.timeout(ANSWER_S):
            while True:
                with socket.socket(socket.AF_UNIX) as attempt, contextlib.suppress(BlockingIOError):
                    attempt.settimeout(0)
                    attempt.connect(str(path))
                    return attempt.dup()
                await asyncio.sleep(POLL_S)
    except TimeoutError as error:
        raise MoveError(f"QEMU accepts no connection at {path}: {_SILENT}") from error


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
