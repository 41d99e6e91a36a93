"""The target's end of a session with a source node of release 0.1.0."""

import asyncio
import contextlib
from collections.abc import Iterator
from typing import Any

from connectors.log import TopicPartition
from schemas.registry import Record
from streams.mirror.offset_sync.exchange import GroupReceiver
from streams.mirror.protocol.messages import request
from streams.mirror.rules.rule import Rule
from streams.mirror.target.partition import Partition
from streams.mirror.target.upstream import Upstream


class _PushedGroupReceiver(GroupReceiver):
    """The node pushes the group offsets of its own slots, instead of answering queries."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._questions: dict[int, asyncio.Event] = {}
        self._last_question = 0

    @contextlib.contextmanager
    def _offered(self) -> Iterator[None]:
        self._groups.remote.pushing_nodes[self._ask] = self._node
        try:
            yield
        finally:
            del self._groups.remote.pushing_nodes[self._ask]

    async def _ask(self) -> None:
        number = self._last_question = self._last_question + 1
        answered = self._questions[number] = asyncio.Event()
        try:
            self._send(request(groups_asked=number))
            await answered.wait()
        finally:
            del self._questions[number]

    async def _take(self, message: Record) -> None:
        self._groups.remote.on_pushed(self._node.region, self._node.slots, message["groups"])
        await super()._take(message)
        for number, answered in self._questions.items():
            if number <= message["asked"]:
                answered.set()


class LegacyUpstream(Upstream):
    """It serves any partition, but knows the lag only of those in its own slots."""

    is_legacy = True
    group_receiver = _PushedGroupReceiver

    def __init__(self, slot_count: int, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._slot_count = slot_count

    def affinity(self, tp: TopicPartition) -> int:
        """It gets exactly its own slots, unless no other node is left."""
        return 1 if self._holds(tp[1]) else -1

    def patterns(self, rule: Rule) -> list[str]:
        """It knows globs only."""
        return rule.pattern.globs

    def on_answer(self, answer: Record) -> None:
        """See `Upstream`."""
        lags = [lag for lag in answer["lag"] if self._holds(lag["partition"])]
        super().on_answer(answer | {"lag": lags})

    def forget_report(self, partition: Partition) -> None:
        """Its reports name no request, and it does not repeat them for an idle partition."""
        if partition.request is not None:
            super().forget_report(partition)

    def send_states(self, states: list[Record]) -> None:
        """It takes none."""

    def _holds(self, partition: int) -> bool:
        return partition % self._slot_count in self.node.slots
