"""A region's linearizable keys, locks and leaders."""

import contextlib
from collections.abc import AsyncIterator
from typing import Any, NamedTuple

from dwcp_client._key_commands import KeyCommands, KeyValue
from dwcp_client._locks import Lock, Locks, lock_key
from dwcp_client._nodes import Nodes
from dwcp_client._values import invalid

__all__ = ["KeyValue", "Keys", "Leader", "Lock"]


class Leader(NamedTuple):
    """The holder of a lock.

    Attributes:
        holder: What it gave to `lock`.
        fence: Its fencing token.
    """

    holder: str
    fence: int


class Keys:
    """The region's linearizable keys and locks, as `Client.keys`. Each region has its own.

    Writes are retried, and applied at most once. Every call can raise `DwcpError` with the reason
    `Unavailable`, as while Kafka replaces a broker.
    """

    def __init__(self, nodes: Nodes) -> None:
        self._commands = KeyCommands(nodes)
        self._locks = Locks(self._commands)

    async def _close(self) -> None:
        """Finish releasing lost locks, or give that up. The client calls this when it closes."""
        await self._locks.close()

    async def get(self, key: str) -> KeyValue:
        """Read a key.

        Args:
            key: Such as `jobs/next`. The part before the first slash is its key-space.

        Returns:
            Its value and version. An absent key has the value None and the version 0.
        """
        return await self._commands.get(key)

    def scan(self, prefix: str = "") -> AsyncIterator[tuple[str, KeyValue]]:
        """Yield the keys that begin with `prefix`, each with its content, ordered by name.

        A page is fetched when the loop needs it, so a long result is not a snapshot. Global
        key-spaces are entities: use `query` for them.
        """
        return self._commands.scan(prefix)

    async def put(
        self, key: str, value: Any, *, expected: int | None = None, ttl_s: float = 0
    ) -> KeyValue:
        """Write or delete a key.

        Args:
            key: As in `get`.
            value: A JSON value; None deletes the key.
            expected: Write only if the key has this version, where 0 means absent; None: always.
            ttl_s: After how many seconds the key expires; 0: never.

        Returns:
            The value, and the key's new version.

        Raises:
            DwcpError: `Conflict`: the key's version is not `expected`, but `details["version"]`.
                `Full`: delete keys to make room.
        """
        return await self._commands.put(key, value, expected, ttl_s)

    async def add(self, key: str, amount: int) -> KeyValue:
        """Add `amount` to the whole number in `key`. An absent key counts as 0.

        Returns:
            The sum as `value`, and the key's new version.

        Raises:
            DwcpError: `NotANumber`: the key holds something else, or the sum is too large.
        """
        return await self._commands.add(key, amount)

    async def renew(self, key: str, version: int, ttl_s: float) -> None:
        """Let `key` expire `ttl_s` seconds from now. Its version stays.

        Raises:
            DwcpError: `Conflict`: the key does not have this `version`, as after its expiry.
        """
        await self._commands.renew(key, version, ttl_s)

    async def leader(self, name: str) -> Leader | None:
        """Return who holds the lock `name` now, or None if it is free."""
        held = await self.get(lock_key(name))
        return Leader(*held) if held.version else None

    @contextlib.asynccontextmanager
    async def lock(
        self, name: str, *, holder: str = "", ttl_s: float = 30.0, wait_s: float | None = None
    ) -> AsyncIterator[Lock]:
        """Hold a lock during an `async with` block. To elect a leader, let all candidates wait.

        Waiters get the lock in the order of their arrival. The client renews its lease. If that
        fails, it sets `Lock.lost`, but does not interrupt the block. A lock is not reentrant.

        Args:
            name: Of the lock. Without a slash, its key is `locks/NAME`.
            holder: What `leader` shows to others.
            ttl_s: The lease: how long others wait for a silent holder. At least 1.
            wait_s: How long to wait for the lock; 0: only try; None: for ever.

        Returns:
            A context manager that gives the `Lock`, and releases it at the end.

        Raises:
            DwcpError: `Conflict`: it is still held after `wait_s`. The message names the holder.

        Example:
            async with dwcp.keys.lock("scheduler", holder="node 1") as lock:
                print(lock.fence)
                await lock.lost.wait()  # lead until then
        """
        if not ttl_s >= 1:
            raise invalid("ttl_s", ttl_s, "give at least a second")
        if not isinstance(holder, str):  # None would delete the key, and succeed for everybody
            raise invalid("holder", holder, "give a string")
        async with self._locks.hold(lock_key(name), holder, ttl_s, wait_s) as lock:
            yield lock
