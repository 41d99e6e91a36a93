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
    """The holder of a lock."""

    holder: str
    fence: int


class Keys:
    """`Client.keys`. A write is retried under a session, so it is applied at most once."""

    def __init__(self, nodes: Nodes) -> None:
        self._commands = KeyCommands(nodes)
        self._locks = Locks(self._commands)

    async def _close(self) -> None:
        """Finish releasing lost locks, or give that up. The client calls this when it closes."""
        await self._locks.close()

    async def get(self, key: str) -> KeyValue:
        """Read a key, such as `jobs/next`. The part before the first slash is its key-space."""
        return await self._commands.get(key)

    def scan(self, prefix: str = "") -> AsyncIterator[tuple[str, KeyValue]]:
        """Yield the keys that begin with a prefix, with their content, in the order of their names.

        A page is fetched when the loop needs it, so a long result is not a snapshot. Global
        key-spaces are entities: use `query` for them.
        """
        return self._commands.scan(prefix)

    async def put(
        self, key: str, value: Any, *, expected: int | None = None, ttl_s: float = 0
    ) -> KeyValue:
        """Write a JSON value; None deletes the key. With a `ttl_s` other than 0, the key expires.

        Raises:
            DwcpError: `Conflict`: the key's version is not `expected`, where 0 means absent.
                `details["version"]` says which it is.
        """
        return await self._commands.put(key, value, expected, ttl_s)

    async def add(self, key: str, amount: int) -> KeyValue:
        """Add to a whole number, and return the sum. An absent key counts as 0."""
        return await self._commands.add(key, amount)

    async def renew(self, key: str, version: int, ttl_s: float) -> None:
        """Let a key expire `ttl_s` from now; raises `Conflict` unless it has this version."""
        await self._commands.renew(key, version, ttl_s)

    async def leader(self, name: str) -> Leader | None:
        """Return who holds a lock now."""
        held = await self.get(lock_key(name))
        return Leader(*held) if held.version else None

    @contextlib.asynccontextmanager
    async def lock(
        self, name: str, *, holder: str = "", ttl_s: float = 30.0, wait_s: float | None = None
    ) -> AsyncIterator[Lock]:
        """Hold a lock of this region. To elect a leader, let every candidate call this.

        Waiters get it in the order of their arrival.

        Args:
            name: Of the lock.
            holder: What `leader` shows.
            ttl_s: How long others wait for a silent holder.
            wait_s: How long to wait for the lock; None: for ever.

        Raises:
            DwcpError: `Conflict`: it is still held after `wait_s`.
        """
        if not ttl_s >= 1:
            raise invalid("ttl_s", ttl_s, "give at least a second")
        if not isinstance(holder, str):  # None would delete the key, and succeed for everybody
            raise invalid("holder", holder, "give a string")
        async with self._locks.hold(lock_key(name), holder, ttl_s, wait_s) as lock:
            yield lock
