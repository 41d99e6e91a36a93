"""A group's log among some nodes, without Kafka: PySyncObj's Raft.

PySyncObj never syncs to disk and speaks pickle: for coordination near by, among nodes that trust
each other. After a change of its leader it may apply entries again: only their first copy counts.
"""

import _socket
import asyncio
import socket
import time
from collections.abc import AsyncGenerator, Callable, Sequence
from pathlib import Path
from typing import Any, Final, NoReturn

import structlog
from pysyncobj import FAIL_REASON, SyncObj, SyncObjConf, SyncObjConsumer, replicated
from pysyncobj.encryptor import getEncryptor
from pysyncobj.transport import TCPTransport

from connectors.private_files import make_private_folder
from schemas.addresses import is_loopback, split_address
from schemas.errors import OffsetOutOfRangeError, OutcomeUnknownError
from streams.consensus.log import Part, Written

log = structlog.get_logger(__name__)

# Importing PySyncObj replaces it, for the whole process, with one that works only on Windows.
socket.inet_ntop = _socket.inet_ntop

APPEND_S: Final = 3.0
TICK_S: Final = 0.005
PASSWORD_POLL_S: Final = 1.0
RECORDS_MAX: Final = 1_000
"""Of one step of a tail."""
_REASONS: Final = {code: name for name, code in vars(FAIL_REASON).items() if name.isupper()}


class RaftLog:
    """See `GroupLog`.

    Args:
        listen: Our `host:port`.
        peers: Those of the others.
        folder: Where the log is kept.
        password: Encrypts what nodes say to each other, which they unpickle.
    """

    def __init__(self, listen: str, peers: Sequence[str], folder: Path, password: str) -> None:
        loop = asyncio.get_running_loop()
        self._appended = asyncio.Event()

        def wake() -> None:
            loop.call_soon_threadsafe(self._appended.set)

        def open_transport(*arguments: Any) -> TCPTransport:
            self._transport = TCPTransport(*arguments)
            return self._transport

        self._unbound = (
            f"cannot listen on {listen}: free that port, or change consensus.local.listen"
        )
        listen, peers = _without_brackets(listen), [*map(_without_brackets, peers)]
        make_private_folder(folder)
        settings = SyncObjConf(
            journalFile=str(folder / "journal"),
            fullDumpFile=str(folder / "dump"),
            password=password,
            # By default it listens on all interfaces.
            bindAddress=listen if is_loopback(split_address(listen)[0]) else None,
            autoTickPeriod=TICK_S,
            appendEntriesPeriod=0.05,
            connectionRetryTime=0.5,
            useFork=False,  # a node has threads
        )
        self._records = _Records(wake)
        self._cipher = _Cipher(password)
        self._raft = _Raft(
            self._cipher,
            listen,
            peers,
            settings,
            consumers=[self._records],
            transportClass=open_transport,
        )
        if not self._transport.ready:  # PySyncObj keeps trying, silently
            log.error("consensus.unbound", error=self._unbound)

    async def append(self, data: bytes) -> None:
        """See `GroupLog`."""
        await self._call(self._records.append, data, time.time_ns() // 1_000_000)

    async def end_offset(self) -> int:
        """See `GroupLog`."""
        start, records = self._records.kept
        return start + len(records)

    async def tail(self, offset: int) -> AsyncGenerator[Part, None]:
        """See `GroupLog`."""
        while True:
            self._appended.clear()
            start, records = self._records.kept
            if not start <= offset <= start + len(records):
                raise OffsetOutOfRangeError(f"the log begins at {start}, {offset} is wanted")
            found = records[offset - start : offset - start + RECORDS_MAX]
            if found:
                offset += len(found)
                yield Part(found, offset)
            else:
                await self._appended.wait()

    async def load_snapshot(self) -> bytes | None:
        """See `GroupLog`."""
        return self._records.snapshot

    async def save_snapshot(self, data: bytes, offset: int) -> None:
        """See `GroupLog`."""
        await self._call(self._records.keep, data, offset)

    async def follow_password(self, current: Callable[[], str]) -> NoReturn:
        """Use each new password at once, so that the former one lets nobody in any more."""
        while True:
            await asyncio.sleep(PASSWORD_POLL_S)
            if (password := current()) != self._cipher.password:
                await asyncio.to_thread(self._cipher.use, password)

    async def close(self) -> None:
        """Stop taking part."""
        await asyncio.to_thread(self._raft.destroy_synchronous)

    async def _call(self, act: Callable[..., None], *values: Any) -> None:
        loop = asyncio.get_running_loop()
        done: asyncio.Future[int] = loop.create_future()

        def settle(reason: int) -> None:
            if not done.done():
                done.set_result(reason)

        act(*values, callback=lambda _, reason: loop.call_soon_threadsafe(settle, reason))
        try:
            async with asyncio.timeout(APPEND_S):
                reason = await done
        except TimeoutError:
            reason = FAIL_REASON.UNKNOWN_OUTCOME
        if reason != FAIL_REASON.SUCCESS:
            cause = _REASONS[reason] if self._transport.ready else self._unbound
            raise OutcomeUnknownError(f"the Raft group did not confirm the entry: {cause}")


def _without_brackets(address: str) -> str:
    """PySyncObj would look `[::1]` up as a host name."""
    return address.replace("[", "").replace("]", "")


class _Cipher:
    """Encrypts messages under a password that can change. Connections keep this object."""

    def __init__(self, password: str) -> None:
        self.use(password)

    def use(self, password: str) -> None:
        """Derive the key, which takes tens of milliseconds."""
        self._fernet = getEncryptor(password)
        self.password = password

    def __getattr__(self, name: str) -> Any:
        return getattr(self._fernet, name)


class _Raft(SyncObj):  # type: ignore[misc] # PySyncObj has no types
    """Its transport encrypts with our cipher."""

    def __init__(self, cipher: _Cipher, *arguments: Any, **options: Any) -> None:
        self._cipher = cipher
        super().__init__(*arguments, **options)

    @property
    def encryptor(self) -> _Cipher:
        """See `SyncObj`."""
        return self._cipher


class _Records(SyncObjConsumer):  # type: ignore[misc] # PySyncObj has no types
    """What every node holds; changed in PySyncObj's thread, in the same order everywhere."""

    def __init__(self, on_append: Callable[[], None]) -> None:
        self.on_append = on_append
        super().__init__()  # what is set from here on is kept in its dumps
        self.kept: tuple[int, list[Written]] = (0, [])
        self.snapshot: bytes | None = None

    @replicated  # type: ignore[untyped-decorator]
    def append(self, data: bytes, time_ms: int) -> None:
        """Append a record."""
        self.kept[1].append(Written(time_ms, data))
        self.on_append()

    @replicated  # type: ignore[untyped-decorator]
    def keep(self, snapshot: bytes, offset: int) -> None:
        """Keep a snapshot and drop what it holds."""
        start, records = self.kept
        if offset > start:
            self.snapshot, self.kept = snapshot, (offset, records[offset - start :])
