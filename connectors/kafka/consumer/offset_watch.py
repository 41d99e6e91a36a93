"""Tells the bounds of the same partitions again and again, at almost no cost while they are idle.

An idle partition stays in a fetch session (KIP-227), at its end. The broker names it in a response
only if its start, its end, its leader epoch or its topic has changed, so an empty response confirms
all bounds. Whatever is not confirmed that way is asked for with ListOffsets.
"""

import asyncio
from collections.abc import Collection, Container, Mapping
from typing import Final

from aiokafka import errors

from connectors.kafka.cluster import Cluster, Leader
from connectors.kafka.connections import FAILURES, Address, Lane, gather_or_cancel
from connectors.kafka.consumer.by_name import is_by_name
from connectors.kafka.consumer.fetch_session import FetchSession
from connectors.kafka.consumer.offsets import ANSWER_S, partition_offsets
from connectors.kafka.consumer.session_closing import close_sessions
from connectors.kafka.errors import mapped
from connectors.kafka.protocol.fetch import PartitionData, PartitionFetch
from connectors.log import PartitionOffsets, TopicPartition
from connectors.stalls import stall_timeout
from schemas.errors import LogError

PARTITIONS_MIN: Final = 64  # fewer are not worth one of a broker's sessions
REST_S: Final = 60.0  # without fetches, after a broker has denied or throttled one


class KafkaOffsetWatch:
    """See `OffsetWatch`."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._last: dict[TopicPartition, PartitionOffsets | LogError] = {}
        self._idle: dict[Address, dict[TopicPartition, PartitionFetch]] = {}
        self._sessions: dict[Address, FetchSession] = {}
        self._resting_until_s = 0.0

    async def offsets(
        self, partitions: Collection[TopicPartition], written: Collection[TopicPartition]
    ) -> Mapping[TopicPartition, PartitionOffsets | LogError]:
        """See `OffsetWatch`."""
        unwritten = {*partitions}.difference(written)  # a fetch would bring our records back
        with mapped("ask for offsets"):
            await gather_or_cancel(self._confirm(address, unwritten) for address in self._idle)
            bounds = {tp: self._last[tp] for idle in self._idle.values() for tp in idle}
            others = [tp for tp in partitions if tp not in bounds]
            asked = await partition_offsets(self._cluster, others)
        is_resting = asyncio.get_running_loop().time() < self._resting_until_s
        if len(partitions) >= PARTITIONS_MIN and not is_resting:
            for tp, offsets in asked.items():
                if isinstance(offsets, PartitionOffsets) and offsets == self._last.get(tp):
                    self._note_idle(tp, offsets)
        self._last = bounds | asked
        return self._last

    async def close(self) -> None:
        """See `OffsetWatch`."""
        await close_sessions(self._cluster.connections, self._sessions.items())

    def _note_idle(self, tp: TopicPartition, offsets: PartitionOffsets) -> None:
        leader, (_, stable, end, epoch) = self._cluster.leader(tp), offsets
        if not isinstance(leader, Leader) or is_by_name(self._cluster, [leader.topic_id]):
            return
        if stable == end:
            fetch = PartitionFetch(*tp, leader.topic_id, epoch, end, None, 1)
            self._idle.setdefault(leader.address, {})[tp] = fetch

    async def _confirm(self, address: Address, unwritten: Container[TopicPartition]) -> None:
        """Keep as idle only those of a broker's partitions whose bounds are still the last ones."""
        idle = {tp: fetch for tp, fetch in self._idle[address].items() if tp in unwritten}
        self._idle[address] = {}
        if not idle:
            return
        session = self._sessions.setdefault(address, FetchSession())
        request = session.request([*idle.values()], 0, 1, in_order=False)
        try:
            async with stall_timeout(ANSWER_S / 4):  # a silent broker is waited for once more
                response = await self._cluster.connections.send(address, request, Lane.ENDS)
        except FAILURES:
            return
        answered = session.complete(response)
        codes = {data.error_code for data in response.partitions.values()}
        if response.throttle_time_ms or errors.TopicAuthorizationFailedError.errno in codes:
            self._resting_until_s = asyncio.get_running_loop().time() + REST_S
        named = {*response.partitions, *(fetch[:2] for fetch in request.partitions)}
        for tp in named & idle.keys() & answered.keys():
            if not _confirms(answered[tp], self._last[tp]):
                del idle[tp]
                self._cluster.doubt([tp[0]] if answered[tp].error_code else [])
        self._idle[address] = {tp: fetch for tp, fetch in idle.items() if tp in answered}


def _confirms(data: PartitionData, offsets: PartitionOffsets | LogError) -> bool:
    bounds = (data.start_offset, data.last_stable_offset, data.high_watermark)
    return not data.error_code and isinstance(offsets, PartitionOffsets) and bounds == offsets[:3]
