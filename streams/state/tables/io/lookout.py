"""Finds out which records of an input follow other writers' rows: `tables.looks`."""

import asyncio
import contextlib
from collections.abc import Collection, Mapping, Sequence
from typing import Final, NoReturn

import structlog

from connectors.log import PartitionOffsets
from schemas.errors import LogError
from streams.state.tables.io.context import TableContext
from streams.state.tables.io.key_spaces import KeySpaceListeners
from streams.state.tables.io.partition import TablePartition
from streams.state.tables.io.stamper import AppendOrder, InputRow
from streams.state.tables.looks import Looks, Merged
from transport.aio.pace import Pace

log = structlog.get_logger(__name__)

PAUSE_S: Final = 0.1  # after a look, so that a busy table costs few requests
PROMPT_LOOKS: Final = 4  # need no pause after a quiet time: rows of one moment arrive in parts
COPIED_S: Final = 10.0  # for learning what the mirror has written; then timestamps decide


class Lookout:
    """Takes the looks at one input, for the state partitions that a node holds."""

    def __init__(
        self, context: TableContext, topic: str, partitions: Mapping[int, TablePartition]
    ) -> None:
        self._context = context
        self._topic = topic
        self._partitions = partitions
        self._states = {number: one.owned.state for number, one in partitions.items()}
        self._topic_id = ""
        self._looks = Looks()
        self._merged: Merged = {}  # at the last look

    async def look(
        self, topic_id: str, numbers: Collection[int]
    ) -> dict[int, PartitionOffsets | LogError]:
        """Return the bounds of the input's partitions; raises `LogError`."""
        if topic_id != self._topic_id:
            self._topic_id, self._looks = topic_id, Looks()
        looks = self._looks
        merged = {number: dict(state.vector) for number, state in self._states.items()}
        tps = [(self._topic, number) for number in numbers]
        answers = await self._context.manager.context.log.partition_offsets(tps)
        bounds = {number: answer for (_, number), answer in answers.items()}
        ends = {n: one.high_watermark for n, one in bounds.items() if not isinstance(one, LogError)}
        each = [partition.offsets for partition in self._partitions.values()]
        looks.note(merged, ends, {n: min(one.get(n, 0) for one in each) for n in ends})
        self._merged = merged
        return bounds

    async def run(self, numbers: Collection[int]) -> NoReturn:
        """Look at the input's partitions whenever other regions' rows arrive, until cancelled."""
        changed, pace = asyncio.Event(), Pace(credit_s=PROMPT_LOOKS * PAUSE_S)
        with contextlib.ExitStack() as stack:
            for state in self._states.values():
                stack.callback(
                    KeySpaceListeners.listen(state, self._topic, lambda _: changed.set())
                )
            while True:
                if self._has_heard_more():
                    with contextlib.suppress(LogError):  # the input's own looks report it
                        await self.look(self._topic_id, numbers)
                    pace.add_pause(PAUSE_S)
                    await pace.wait()
                await changed.wait()
                changed.clear()

    async def order_of(self, rows: Mapping[int, Sequence[InputRow]]) -> AppendOrder | None:
        """Return what is known of a fetch's rows, given by state partition; None if nothing."""
        context, order = self._context, AppendOrder(self._looks)
        if not context.is_copy(self._topic):
            return order
        if not any(one.has_follower(rows[n], order) for n, one in self._partitions.items()):
            return order
        try:
            async with asyncio.timeout(COPIED_S):
                return order._replace(copied=await context.copied_offsets(self._topic_id))
        except (LogError, TimeoutError) as error:
            log.warning("table.copies_unknown", table=self._topic, error=type(error).__name__)
            return None

    def _has_heard_more(self) -> bool:
        return any(
            offset > self._merged.get(number, {}).get(region, 0)
            for number, state in self._states.items()
            for region, offset in state.vector.items()
            if region != self._context.region
        )
