"""Gathers the mirror's status from a region's nodes on demand, once for all viewers."""

import asyncio
from collections.abc import Callable
from typing import Final, cast

from connectors.timing import now_s, wall_ms
from streams.mirror.admin.status import LastSync, last_sync, readiness_view
from streams.mirror.answers.groups import NodeGroups
from streams.mirror.mirror import Mirror
from streams.mirror.model.copy_status import joined_rows
from streams.mirror.model.readiness_rows import RegionView
from streams.mirror.model.topic_rows import TopicRow
from streams.web.api.mirror import STATUS
from streams.web.api.mirror_groups import READINESS
from streams.web.console.topic_history import TopicHistory
from streams.web.server.forwarding import KNOWN_S, Forwarder
from transport.aio.shared_question import SharedQuestion

WATCHED_S: Final = 2.0  # age up to which viewers share a sample
UNWATCHED_S: Final = 60.0  # between samples without a viewer: only for charts and events
SHARED_S: Final = 1.0


class MirrorSurvey:
    """Building status rows costs time for each partition, so it waits until somebody asks.

    Args:
        mirror: This node's.
        forwarder: Asks the region's other nodes.

    Attributes:
        topics: The region's status rows.
        groups: Its consumer groups as of the last round of the offset sync.
        listeners: Take the time and this node's rows whenever they are built.
    """

    def __init__(self, mirror: Mirror, forwarder: Forwarder) -> None:
        self.mirror = mirror
        self.history = TopicHistory()
        self.topics = SharedQuestion(self._topics, age_s=SHARED_S)
        self.groups = SharedQuestion(self._groups, age_s=SHARED_S)
        self.listeners: list[Callable[[int, list[TopicRow]], None]] = []
        self._forwarder = forwarder
        self._rows: list[TopicRow] = []
        self._sampled_s: float | None = None

    def sample(self, max_age_s: float = WATCHED_S) -> list[TopicRow]:
        """Return this node's rows, built again if they are older."""
        if self._sampled_s is None or now_s() - self._sampled_s >= max_age_s:
            self._rows, self._sampled_s, at_ms = self.mirror.to_json(), now_s(), wall_ms()
            self.history.add(at_ms / 1_000, self._rows)
            for listener in self.listeners:
                listener(at_ms, self._rows)
        return self._rows

    def own_groups(self) -> NodeGroups:
        """Return this node's part of `groups`."""
        sync = self.mirror.group_sync
        return {"groups": sync.last_rows(), "is_current": sync.is_current}

    async def view(self) -> RegionView:
        """Return what readiness judges of the region's mirror."""
        deadline_s = now_s() + KNOWN_S
        topics, groups = await asyncio.gather(self.topics(), self.groups())
        return await readiness_view(self.mirror, topics, groups, deadline_s - now_s())

    async def _topics(self) -> list[TopicRow]:
        others, _ = await self._forwarder.survey(STATUS, within_s=KNOWN_S)
        # An older sample would show partitions that this node has just taken over as unreported.
        answers = [self.sample(SHARED_S)]
        answers += (other["topics"] for other in others)
        return joined_rows(answers, self.mirror.status.expected_rows())

    async def _groups(self) -> LastSync:
        query = {"scope": "node"}
        others, silent = await self._forwarder.survey(READINESS, query, within_s=KNOWN_S)
        answers = [self.own_groups(), *cast("list[NodeGroups]", others)]
        return last_sync(self.mirror, answers, silent)
