"""The messages about consumer groups within one link session, at both of its ends."""

import asyncio
import contextlib
from collections.abc import Callable
from typing import Final

import structlog

from schemas.errors import LogError
from schemas.registry import Record
from streams.mirror.groups import Home
from streams.mirror.io.group_sync import Committed, GroupSync
from streams.mirror.messages import SourceNode, answer, request

log = structlog.get_logger(__name__)

GROUPS_S: Final = 1.0


class GroupReceiver:
    """The target's end; `send` takes a `MirrorRequest`."""

    def __init__(self, groups: GroupSync, node: SourceNode, send: Callable[[Record], None]) -> None:
        self._groups = groups
        self._node = node
        self._send = send
        self._answers: asyncio.Queue[Record] = asyncio.Queue()
        self._questions: dict[int, asyncio.Event] = {}
        self._last_question = 0

    def on_answer(self, message: Record) -> None:
        """Take any `MirrorAnswer`."""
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
        """Pass on what the source says, until cancelled."""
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

    def __init__(self, groups: GroupSync, send: Callable[[Record], None]) -> None:
        self._groups = groups
        self._send = send
        self._questions: asyncio.Queue[int] = asyncio.Queue()

    def on_request(self, message: Record) -> None:
        """Take any `MirrorRequest`."""
        if asked := message.get("groups_asked"):
            self._questions.put_nowait(asked)

    async def run(self) -> None:
        """Tell what groups that are at home here have read: changes, and all anew when asked."""
        groups = self._groups
        homes: list[Home] = []
        told: dict[str, Committed] = {}
        while True:
            asked = 0
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(GROUPS_S):
                    asked = await self._questions.get()
            if asked:
                try:
                    await groups.look()
                except LogError as error:
                    log.warning("groups.unknown", error=str(error))
                    continue
            now = dict.fromkeys(told, Committed(has_members=False, offsets={})) | groups.at_home
            changed = {group: one for group, one in now.items() if told.get(group) != one}
            if asked or changed or (groups.homes.is_complete and groups.homes.all() != homes):
                homes, told = groups.homes.all(), now
                said = {
                    "asked": asked,
                    "homes": [home.to_json() for home in homes],
                    "groups": [one.to_record(group) for group, one in changed.items()],
                }
                self._send(answer(groups=said))
