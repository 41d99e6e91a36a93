"""A QEMU without disks, as a move sees it: a monitor, run states and a migration of memory.

It follows QEMU 7.2. Like the real one, it does nothing to protect its guest: `cont` starts a guest
that has migrated away. `Guest` notices that, and knows nothing of DWCP.
"""

import asyncio
import contextlib
import contextvars
import enum
import json
import socket
import struct
import time
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any, Final

PAGES: Final = 4
_PAGE_BYTES: Final = 4_096
_PAGE: Final = struct.Struct(">BQ")  # its number, and a counter that stands for its content
_END_OF_MEMORY: Final = _PAGE.pack(PAGES, 0)
_GLOBAL_STATE: Final = b"\x0bglobalstate" + struct.pack(">II", 0, 1)  # instance and version
_RUN_STATE: Final = struct.Struct(">I100s")
_CAPABILITIES: Final = ("auto-converge", "late-block-activate", "pause-before-switchover")
_FIXED_ANSWERS: Final = {
    "qmp_capabilities": {},
    "qom-get": "pc-i440fx-7.2-machine",
    "qom-list": [],
    "query-block": [],
    "query-blockstats": [],
    "query-cpus-fast": [],
    "query-iothreads": [],
    "query-jobs": [],
    "query-memory-size-summary": {"base-memory": PAGES * _PAGE_BYTES},
    "query-named-block-nodes": [],
    "query-version": {"qemu": {"major": 7, "minor": 2, "micro": 0}},
}


class RunState(enum.StrEnum):
    RUNNING = "running"
    PAUSED = "paused"
    INMIGRATE = "inmigrate"
    FINISH_MIGRATE = "finish-migrate"
    POSTMIGRATE = "postmigrate"
    ENDED = "ended"  # the process


class Status(enum.StrEnum):
    """The state of a migration."""

    SETUP = "setup"
    ACTIVE = "active"
    PRE_SWITCHOVER = "pre-switchover"
    DEVICE = "device"
    CANCELLING = "cancelling"
    CANCELLED = "cancelled"
    COMPLETED = "completed"
    FAILED = "failed"


class Guest:
    """The program in a virtual machine. It remembers what it wrote, in whichever QEMU."""

    def __init__(self, dice: Random) -> None:
        self.violations: list[str] = []
        self.running_in: list[Qemu] = []
        self._dice = dice
        self._written = [0] * PAGES

    def resume(self, qemu: "Qemu") -> None:
        if self.running_in:
            self.violations.append("a guest never runs in two places")
        if qemu.memory != self._written:
            self.violations.append("a guest never runs on older memory")
        self.running_in.append(qemu)

    def write(self, qemu: "Qemu") -> int:
        """Change a page, and return its number."""
        page = self._dice.randrange(PAGES)
        self._written[page] += 1
        qemu.memory[page] = self._written[page]
        return page


class _RefusedError(Exception):
    """QEMU answers a command with an error."""


@dataclass
class _Outgoing:
    began_s: float
    status: Status = Status.SETUP
    left: list[int] = field(default_factory=lambda: [*range(PAGES)])  # of this pass
    passes: int = 1
    sent_pages: int = 0
    stopped_s: float = 0.0
    ended_s: float | None = None
    state_before_pause: RunState | None = None
    may_continue: asyncio.Event = field(default_factory=asyncio.Event)

    def to_json(self) -> dict[str, Any]:
        if self.status in (Status.SETUP, Status.CANCELLED, Status.FAILED):
            return {"status": self.status}
        now_s = self.ended_s or time.monotonic()
        ram = {
            "normal": self.sent_pages,
            "page-size": _PAGE_BYTES,
            "remaining": len(self.left) * _PAGE_BYTES,
            "dirty-sync-count": self.passes,
        }
        total_ms = int(1_000 * (now_s - self.began_s))
        times = {"setup-time": 1, "total-time": total_ms}
        if self.status is Status.COMPLETED:
            times["downtime"] = total_ms - int(1_000 * (self.stopped_s - self.began_s))
        return {"status": self.status, "ram": ram, **times}


class Qemu:
    """One process, which belongs to no node. It needs `unix_sockets`.

    Args:
        path: Of its monitor.
        guest: Runs in it at once, unless `is_waiting`.
        is_waiting: As with `-incoming defer`.
        page_s: How long it takes to send a page. It must fit the downtime limit of 0.3 s.

    Attributes:
        on_command: Awaited before and after each command takes effect.
        settings: Capabilities and parameters of migrations.
    """

    def __init__(
        self, path: Path, guest: Guest, *, is_waiting: bool = False, page_s: float = 0.02
    ) -> None:
        self.path = path
        self.state = RunState.INMIGRATE
        self.memory = [-1 if is_waiting else 0] * PAGES
        self.settings = dict.fromkeys(_CAPABILITIES, False) | {"downtime-limit": 300}
        self.on_command: Callable[[str], Awaitable[None]] = lambda _: asyncio.sleep(0)
        self._guest = guest
        self._page_s = page_s
        self._dirty: set[int] = set()
        self._starts_when_loaded = True
        self._outgoing: _Outgoing | None = None
        self._incoming: dict[str, Any] = {}
        self._client: socket.socket | None = None
        self._tasks: list[asyncio.Task[None]] = []
        self._sockets: list[socket.socket] = []
        contextvars.Context().run(lambda: self._start(self._serve(self._listen(path))))
        if not is_waiting:
            self._enter(RunState.RUNNING)

    def kill(self) -> None:
        """End the process. The monitor's file stays."""
        self._client = None
        self._enter(RunState.ENDED)
        for task in self._tasks:
            task.cancel()
        for opened in self._sockets:
            opened.close()

    async def close(self) -> None:
        """End the process, and raise what went wrong in the simulation itself."""
        self.kill()
        for task in self._tasks:
            with contextlib.suppress(asyncio.CancelledError):
                await task

    def execute(self, command: str, **arguments: Any) -> Any:
        """Run a command, as an operator does at a second monitor."""
        if command in _FIXED_ANSWERS:
            return _FIXED_ANSWERS[command]
        return getattr(self, "_do_" + command.replace("-", "_"))(**arguments) or {}

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        self._tasks.append(asyncio.create_task(work))

    def _open(self) -> socket.socket:
        self._sockets.append(socket.socket(socket.AF_UNIX))
        return self._sockets[-1]

    def _listen(self, path: Path) -> socket.socket:
        path.unlink(missing_ok=True)
        listener = self._open()
        listener.bind(str(path))
        listener.listen(1)
        return listener

    def _enter(self, state: RunState) -> None:
        if self.state is RunState.RUNNING:
            self._let_guest_write()
            self._guest.running_in.remove(self)
            self._emit("STOP")
        self.state = state
        if state is RunState.RUNNING:
            self._guest.resume(self)
            self._let_guest_write()
            self._emit("RESUME")

    def _let_guest_write(self) -> None:
        """A guest writes whenever that could matter, so an idle QEMU needs no timer."""
        if self.state is RunState.RUNNING:
            self._dirty.add(self._guest.write(self))

    # The monitor

    async def _serve(self, listener: socket.socket) -> None:
        """Serve one client at a time. A command takes effect also if its client has left."""
        while True:
            await listener.readable()
            client, _ = listener.accept()
            with client:
                self._client = client
                self._say({"QMP": {"version": _FIXED_ANSWERS["query-version"], "capabilities": []}})
                unfinished = b""
                while received := await _receive(client, 1 << 16):
                    *lines, unfinished = (unfinished + received).split(b"\n")
                    for line in lines:
                        await self._answer(json.loads(line))
            self._client = None

    async def _answer(self, request: dict[str, Any]) -> None:
        command = request["execute"]
        await self.on_command(f"before {command}")
        try:
            answer = {"return": self.execute(command, **request["arguments"])}
        except _RefusedError as error:
            answer = {"error": {"class": "GenericError", "desc": str(error)}}
        await self.on_command(f"after {command}")
        self._say(answer | {"id": request["id"]})

    def _emit(self, event: str) -> None:
        seconds, microseconds = divmod(time.time_ns() // 1_000, 1_000_000)
        self._say({"event": event, "timestamp": {"seconds": seconds, "microseconds": microseconds}})

    def _say(self, message: dict[str, Any]) -> None:
        if self._client is not None:
            with contextlib.suppress(BrokenPipeError):
                self._client.send(json.dumps(message).encode() + b"\r\n")

    # Commands

    def _do_query_status(self) -> dict[str, Any]:
        return {"status": self.state}

    def _do_stop(self) -> None:
        if self.state is RunState.INMIGRATE:
            self._starts_when_loaded = False
        elif self.state is RunState.RUNNING:
            self._enter(RunState.PAUSED)

    def _do_cont(self) -> None:
        if self.state is RunState.FINISH_MIGRATE:
            raise _RefusedError("the migration has not finished")
        if self.state is RunState.INMIGRATE:
            self._starts_when_loaded = True
        elif self.state in (RunState.PAUSED, RunState.POSTMIGRATE):
            self._enter(RunState.RUNNING)

    def _do_quit(self) -> None:
        """End without an answer, as QEMU may."""
        self.path.unlink()
        self.kill()

    def _do_query_migrate_capabilities(self) -> list[dict[str, Any]]:
        return [{"capability": name, "state": self.settings[name]} for name in _CAPABILITIES]

    def _do_migrate_set_capabilities(self, capabilities: list[dict[str, Any]]) -> None:
        if self._is_sending:
            raise _RefusedError("a migration is under way")
        self.settings |= {wanted["capability"]: wanted["state"] for wanted in capabilities}

    def _do_query_migrate_parameters(self) -> dict[str, Any]:
        return {"downtime-limit": self.settings["downtime-limit"]}

    def _do_migrate_set_parameters(self, **parameters: int) -> None:
        self.settings |= parameters

    def _do_query_migrate(self) -> dict[str, Any]:
        return self._outgoing.to_json() if self._outgoing else self._incoming

    def _do_migrate(self, uri: str) -> None:
        if self._is_sending or self.state not in (RunState.RUNNING, RunState.PAUSED):
            raise _RefusedError("the guest belongs to another migration")
        self._outgoing = _Outgoing(time.monotonic())
        self._start(self._migrate(self._outgoing, uri.removeprefix("unix:")))

    def _do_migrate_continue(self, state: str) -> None:
        if self._outgoing is None or self._outgoing.status != state:
            raise _RefusedError(f"the migration is not in {state}")
        self._outgoing.may_continue.set()

    def _do_migrate_cancel(self) -> None:
        if self._is_sending:
            self._outgoing.status = Status.CANCELLING
            self._outgoing.may_continue.set()

    def _do_migrate_incoming(self, uri: str) -> None:
        if self.state is not RunState.INMIGRATE or self._incoming:
            raise _RefusedError("this QEMU waits for no further migration")
        address = uri.removeprefix("unix:")
        self._incoming = {"socket-address": [{"type": "unix", "path": address}]}
        self._start(self._load(self._listen(Path(address))))

    # Migrations

    @property
    def _is_sending(self) -> bool:
        return self._outgoing is not None and self._outgoing.ended_s is None

    async def _migrate(self, migration: _Outgoing, address: str) -> None:
        try:
            with self._open() as stream:
                stream.connect(address)
                await self._copy_while_running(migration, stream)
                await self._switch_over(migration, stream)
            migration.status = Status.COMPLETED
        except OSError:
            is_cancelled = migration.status is Status.CANCELLING
            migration.status = Status.CANCELLED if is_cancelled else Status.FAILED
        migration.ended_s = time.monotonic()
        if self.state is RunState.FINISH_MIGRATE:
            await asyncio.sleep(0.001)  # the monitor shows the end before the run state follows
            was_running = migration.state_before_pause is RunState.RUNNING
            resumes = was_running and migration.status is not Status.COMPLETED
            self._enter(RunState.RUNNING if resumes else RunState.POSTMIGRATE)

    async def _copy_while_running(self, migration: _Outgoing, stream: socket.socket) -> None:
        _advance(migration, Status.ACTIVE)
        while True:
            await self._send_pass(migration, stream)
            self._begin_pass(migration)
            if len(migration.left) * self._page_s * 1_000 <= self.settings["downtime-limit"]:
                return

    async def _switch_over(self, migration: _Outgoing, stream: socket.socket) -> None:
        state = migration.state_before_pause = self.state
        migration.stopped_s = time.monotonic()
        self._enter(RunState.FINISH_MIGRATE)
        if self.settings["pause-before-switchover"]:
            _advance(migration, Status.PRE_SWITCHOVER)
            await migration.may_continue.wait()  # also if the stream has closed
            _advance(migration, Status.DEVICE)
        self._begin_pass(migration)
        await self._send_pass(migration, stream)
        stream.send(
            _END_OF_MEMORY + _GLOBAL_STATE + _RUN_STATE.pack(len(state) + 1, state.encode())
        )

    def _begin_pass(self, migration: _Outgoing) -> None:
        self._let_guest_write()
        migration.left = sorted({*migration.left, *self._dirty})
        migration.passes += 1
        self._dirty.clear()

    async def _send_pass(self, migration: _Outgoing, stream: socket.socket) -> None:
        while migration.left:
            await asyncio.sleep(self._page_s)
            _require_uncancelled(migration)
            page = migration.left.pop(0)
            stream.send(_PAGE.pack(page, self.memory[page]))
            migration.sent_pages += 1

    async def _load(self, listener: socket.socket) -> None:
        with listener:
            await listener.readable()
            stream, _ = listener.accept()
        self._incoming["status"] = Status.ACTIVE
        try:
            with stream:
                while (section := await _receive_exactly(stream, _PAGE.size)) != _END_OF_MEMORY:
                    page, content = _PAGE.unpack(section)
                    self.memory[page] = content
                await _receive_exactly(stream, len(_GLOBAL_STATE))
                _, state = _RUN_STATE.unpack(await _receive_exactly(stream, _RUN_STATE.size))
        except EOFError:
            self.kill()
            return
        self._incoming = {"status": Status.COMPLETED}
        starts = self._starts_when_loaded and state.rstrip(b"\0").decode() == RunState.RUNNING
        self._enter(RunState.RUNNING if starts else RunState.PAUSED)


def _require_uncancelled(migration: _Outgoing) -> None:
    if migration.status is Status.CANCELLING:
        raise ConnectionAbortedError


def _advance(migration: _Outgoing, status: Status) -> None:
    _require_uncancelled(migration)
    migration.status = status


async def _receive(connection: socket.socket, size_max: int) -> bytes:
    await connection.readable()
    return connection.recv(size_max)


async def _receive_exactly(connection: socket.socket, size: int) -> bytes:
    content = b""
    while len(content) < size:
        if not (received := await _receive(connection, size - len(content))):
            raise EOFError
        content += received
    return content
