"""Queries and the homes of consumer groups within one link session, at both of its ends."""

import asyncio
import contextlib
from collections.abc import Callable
from typing import Final

from connectors.retries import Retries
from schemas.registry import Record
from streams.links.io.queries import CAPABILITY, QueryClient, QueryServer
from streams.mirror.groups.homes import Home
from streams.mirror.offset_sync.group_sync import GroupSync
from streams.mirror.protocol.messages import SourceNode, answer, request

PUSH_S: Final = 1.0


class GroupReceiver:
    """The target's end; `send` takes a `MirrorRequest`."""

    def __init__(self, groups: GroupSync, node: SourceNode, send: Callable[[Record], None]) -> None:
        self._groups = groups
        self._node = node
        self._send = send
        self._pushed: asyncio.Queue[Record] = asyncio.Queue()
        self._client = QueryClient(node.region, lambda query: send(request(query=query)))

    def on_answer(self, message: Record) -> None:
        """Take any `MirrorAnswer`."""
        if reply := message.get("reply"):
            self._client.on_reply(reply)
        if message["groups"]:
            self._pushed.put_nowait(message["groups"])

    def on_records(self, topic: str) -> None:
        """Take note that records of a topic have arrived."""
        self._groups.note_records(self._node.region, topic)

    async def run(self) -> None:
        """Offer the session for queries and store the homes that it brings, until cancelled."""
        with self._offered(), Retries("groups.unknown") as retries:
            while True:
                with retries.occasion():
                    await self._store_homes(await self._pushed.get())

    def _offered(self) -> contextlib.AbstractContextManager[None]:
        if CAPABILITY not in self._node.capabilities:  # a tunnel, or the source's Kafka
            return contextlib.nullcontext()
        return self._groups.queries.connected(self._node.region, self._client)

    async def _store_homes(self, message: Record) -> None:
        homes = (Home(**fields) for fields in message["homes"])
        # A home that has never moved is the other region's configuration.
        await self._groups.stored_homes.save(*(home for home in homes if home.moves))


class GroupSender:
    """The source's end; `send` takes a `MirrorAnswer`."""

    def __init__(self, groups: GroupSync, peer: str, send: Callable[[Record], None]) -> None:
        self._groups = groups
        self._send = send
        self._sent_homes: list[Home] = []
        queries = groups.queries
        self._server = QueryServer(
            peer, queries.answer, lambda reply: send(answer(reply=reply)), lease=queries.lease
        )

    def on_request(self, message: Record) -> None:
        """Take any `MirrorRequest`."""
        if query := message.get("query"):
            self._server.on_query(query)

    async def run(self) -> None:
        """Answer queries and push changes, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._server.run())
            while True:
                await asyncio.sleep(PUSH_S)
                self._push_changed_homes()

    def _push_changed_homes(self) -> None:
        homes = self._groups.homes
        if homes.is_complete and homes.all() != self._sent_homes:
            self._sent_homes = homes.all()
            records = [home.to_json() for home in self._sent_homes]
            self._send(answer(groups={"asked": 0, "homes": records, "groups": []}))
