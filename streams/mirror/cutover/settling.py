"""Ends the transactions that were begun under an earlier rule.

A rule that stops a topic takes effect on each node when that node reads it, and a transaction in
flight then still commits, perhaps much later: after a quota, or when a lost Produce is retried.
Producers that start meanwhile would see older records land behind theirs. So after storing such a
rule, a command asks each node to *settle*: to read the rule, finish its transaction, and claim its
slots anew, which fences the nodes that have left the group.

If a node does not confirm that, the command fences all writers of the source region. Its other
topics pause until their writers have claimed again, and so have read the new rule. A writer
without transactions still finishes the write that it has begun.
"""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Final

import structlog

from connectors.log import Log, TopicPartition, is_held_back
from connectors.topic_ids import may_be_same
from schemas.errors import LogError, LogUnavailableError
from streams import topics
from streams.mirror.positions.store import PositionStore, PositionStores
from streams.mirror.rules.store import RuleStore
from streams.mirror.sharing.workload import Duty, share_writer
from streams.security.kafka_access import group_of

log = structlog.get_logger(__name__)

SETTLE_S: Final = 10.0  # for the nodes to confirm
FENCE_S: Final = 30.0
POLL_S: Final = 0.05

AskOthers = Callable[[], Coroutine[Any, Any, bool]]
"""Has the region's other nodes settle, and tells whether all of them confirmed it."""


class Settler:
    """For the writers of one node."""

    def __init__(self, log_: Log, region: str, stores: PositionStores, rules: RuleStore) -> None:
        self._log = log_
        self._region = region
        self._stores = stores
        self._rules = rules
        self._fencing = asyncio.Lock()  # fences share a transactional id

    async def settle(self, source: str) -> None:
        """Return when this node can commit nothing that the rules forbid; raises LogError."""
        await self._rules.catch_up()
        store = self._stores.of(source)
        # A node that writes nothing has not noticed if a stale one has claimed after it.
        await store.release_all()
        await _claim_all(store)
        # An expelled node does not know all who write now.
        await self._stores.membership.confirm()

    async def settle_region(self, source: str, ask_others: AskOthers) -> None:
        """As `settle`, for all nodes; the positions that anybody reads afterwards are final.

        Raises:
            LogError: A transaction may still commit.
        """
        try:
            async with asyncio.timeout(FENCE_S):
                if not await self._is_confirmed(source, ask_others):
                    log.warning("mirror.fencing", source=source)
                    async with self._fencing:
                        await self._fence(source)
                await self._await_markers(self._stores.of(source).duty.slot_count)
        except TimeoutError:
            text = f"the transactions that mirror {source} have not ended in {FENCE_S:g} s"
            raise LogUnavailableError(text) from None
        try:
            await self._end_hanging(source)
        except LogError as error:  # nothing can commit any more, so the promotion stands
            log.warning("mirror.markers_not_restored", source=source, error=str(error))

    async def _end_hanging(self, source: str) -> None:
        """Nobody checks a promoted topic again, and a lost marker would hide its new records."""
        promoted = [rule.topic for rule in self._rules.rules.of(source) if rule.promoted]
        if not promoted:
            return
        topic_ids = {
            (topic.name, number): topic.topic_id
            for topic in await self._log.describe_topics(promoted)
            for number in range(topic.partition_count)
        }
        ends: dict[TopicPartition, int | None] = {
            tp: None
            for tp, bounds in (await self._log.partition_offsets([*topic_ids])).items()
            if is_held_back(bounds)
        }
        if not ends:
            return
        for tp, position in (await self._stores.of(source).read()).positions.items():
            is_valid = tp in ends and may_be_same(position.target_id, topic_ids[tp])
            if is_valid and position.target_end is not None:
                ends[tp] = position.target_end.offset
        await self._log.end_hanging_transactions(ends, f"{group_of(self._region)}-mirror-")

    async def _is_confirmed(self, source: str, ask_others: AskOthers) -> bool:
        is_confirmed = False
        try:
            async with asyncio.timeout(SETTLE_S), asyncio.TaskGroup() as tasks:
                tasks.create_task(self.settle(source))
                others = tasks.create_task(ask_others())
            is_confirmed = others.result()
        except* (LogError, TimeoutError) as errors:
            log.info("mirror.not_settled", source=source, error=repr(errors.exceptions[0]))
        return is_confirmed

    async def _fence(self, source: str) -> None:
        """A claim keeps writers from committing; a new epoch also refuses their late Produce."""
        own = self._stores.of(source)
        duty = own.duty
        # Whole slots, so that each claim also takes its slot's transactional id.
        all_slots = Duty(duty.slot_count, frozenset(range(duty.slot_count)), "fence")
        store = PositionStore(
            self._log, self._region, source, all_slots, wants_transactions=own.wants_transactions
        )
        for number in range(1, duty.share.total) if duty.share else ():
            await store.fence(share_writer(number))
        try:
            await _claim_all(store)
        finally:
            await store.release_all()

    async def _await_markers(self, slot_count: int) -> None:
        """Kafka confirms a commit before it writes the markers that make it readable."""
        ends: dict[TopicPartition, int] = {}
        tps = [(topics.MIRROR, number) for number in range(slot_count)]
        while True:
            pending = []
            for tp, offsets in (await self._log.partition_offsets(tps)).items():
                if isinstance(offsets, LogError):
                    raise offsets
                if offsets.last_stable_offset < ends.setdefault(tp, offsets.high_watermark):
                    pending.append(tp)
            if not (tps := pending):
                return
            await asyncio.sleep(POLL_S)


async def _claim_all(store: PositionStore) -> None:
    """Claiming waits for a slot's transaction, and aborts it if its writer has failed."""
    claims = map(store.claim, sorted(store.duty.slots))
    for error in await asyncio.gather(*claims, return_exceptions=True):
        if isinstance(error, BaseException):
            raise error
