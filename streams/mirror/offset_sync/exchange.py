"""Queries and messages about consumer groups within one link session, at both of its ends."""

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import replace
from typing import Final

import structlog

from schemas.errors import LogError
from schemas.registry import Record
from streams.mirror.groups.home_positions import OWN, HomeGroup
from streams.mirror.groups.homes import Home
from streams.mirror.offset_sync.group_sync import GroupSync
from streams.mirror.protocol.messages import SourceNode, answer, request
from streams.mirror.protocol.queries import CAPABILITY, QueryClient, QueryServer

log = structlog.get_logger(__name__)

GROUPS_S: Final = 1.0
OTHER_NODES_S: Final = 10.0  # between translations of other nodes' partitions for an older peer


class GroupReceiver:
    """The target's end; `send` takes a `MirrorRequest`."""

    def __init__(self, groups: GroupSync, node: SourceNode, send: Callable[[Record], None]) -> None:
        self._groups = groups
        self._node = node
        self._send = send
        self._answers: asyncio.Queue[Record] = asyncio.Queue()
        self._questions: dict[int, asyncio.Event] = {}
        self._last_question = 0
        self._client = QueryClient(node.region, lambda query: send(request(query=query)))

    def on_answer(self, message: Record) -> None:
        """Take any `MirrorAnswer`."""
        if reply := message.get("reply"):
            self._client.on_reply(reply)
        if message["groups"]:
            self._answers.put_nowait(message["groups"])

    async def ask(self) -> None:
        """Ask what consumer groups have committed, and wait for the answer."""
        number = self._last_question = self._last_question + 1
        answered = self._questions[number] = asyncio.Event()
        try:
            self._send(request(groups_asked=number))
            await answered.wait()
        finally:
            del self._questions[number]

    async def run(self) -> None:
        """Offer the session for questions and pass on what the source says, until cancelled."""
        with contextlib.ExitStack() as stack:
            if CAPABILITY in self._node.capabilities:
                stack.enter_context(self._groups.queries.connected(self._node.region, self._client))
            elif not self._node.is_fallback:
                self._groups.remote.old_nodes[self.ask] = self._node
                stack.callback(self._groups.remote.old_nodes.pop, self.ask)
            await self._listen()

    async def _listen(self) -> None:
        while True:
            said = await self._answers.get()
            try:
                await self._groups.hear(self._node.region, self._node.slots, said)
            except LogError as error:
                log.warning("groups.unknown", error=str(error))
                continue
            for number, answered in self._questions.items():
                if number <= said["asked"]:
                    answered.set()


class GroupSender:
    """The source's end; `send` takes a `MirrorAnswer`."""

    def __init__(
        self,
        groups: GroupSync,
        peer: str,
        capabilities: frozenset[str],
        send: Callable[[Record], None],
    ) -> None:
        self._groups = groups
        self._send = send
        self._is_old_peer = CAPABILITY not in capabilities
        self._questions: asyncio.Queue[int] = asyncio.Queue()
        self._server = QueryServer(
            peer, groups.queries.handlers, lambda reply: send(answer(reply=reply))
        )

    def on_request(self, message: Record) -> None:
        """Take any `MirrorRequest`."""
        if query := message.get("query"):
            self._server.on_query(query)
        if asked := message.get("groups_asked"):
            self._questions.put_nowait(asked)

    async def run(self) -> None:
        """Answer queries and push changes, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._server.run())
            await self._push()

    async def _push(self) -> None:
        """Push the homes to every peer, and offsets to a peer that cannot query them."""
        groups, loop = self._groups, asyncio.get_running_loop()
        homes: list[Home] = []
        told: dict[str, HomeGroup] = {}
        due_s = loop.time()
        while True:
            asked = 0
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(GROUPS_S):
                    asked = await self._questions.get()
            if self._is_old_peer and (asked or loop.time() >= due_s):
                try:
                    await groups.at_home.look(for_old_peer=True)
                except LogError as error:
                    log.warning("groups.unknown", error=str(error))
                    continue
                due_s = loop.time() + OTHER_NODES_S
            now = _updated(told, groups.at_home.groups) if self._is_old_peer else {}
            changed = {name: group for name, group in now.items() if told.get(name) != group}
            if asked or changed or (groups.homes.is_complete and groups.homes.all() != homes):
                homes, told = groups.homes.all(), now
                said = {
                    "asked": asked,
                    "homes": [home.to_json() for home in homes],
                    "groups": [group.to_record(name) for name, group in changed.items()],
                }
                self._send(answer(groups=said))


def _updated(told: dict[str, HomeGroup], current: dict[str, HomeGroup]) -> dict[str, HomeGroup]:
    """Empty the groups that are gone, and keep the offsets that the last look did not translate."""
    groups = dict.fromkeys(told, HomeGroup(has_members=False))
    for name, group in current.items():
        if group.protocol == OWN:
            continue
        before = told.get(name, group).positions
        positions = {
            origin: before.get(origin, position)
            if position.offset is None and not position.error
            else position
            for origin, position in group.positions.items()
        }
        groups[name] = replace(group, positions=positions)
    return groups
