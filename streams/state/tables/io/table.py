"""One table on one node: its input, its shapes and its output."""

import asyncio
from collections.abc import Callable, Iterator, Mapping
from typing import Final, NoReturn

from connectors.errors import CorruptBatchError
from connectors.retries import Retries, describe
from connectors.supervisor import Work, vital
from connectors.timing import Wakeup, now_s, wall_ms
from schemas.errors import LogError, WriterFencedError
from schemas.partitioning import partition_of
from streams.security.kafka_access import group_of
from streams.state.merged.publishers import BEHIND_S, Publishers
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.tables.declarations import NO_ENVELOPE_WARNING, Table
from streams.state.tables.io.catalog import ShapeCatalog
from streams.state.tables.io.context import TableContext
from streams.state.tables.io.input import Skipped, TableInput
from streams.state.tables.io.key_spaces import KeySpaceListeners
from streams.state.tables.io.layouts import OutputLayouts
from streams.state.tables.io.output import RowOutput
from streams.state.tables.io.output_reader import OutputReader
from streams.state.tables.letters import (
    due_notice,
    letters_warning,
    notice_id,
    notice_region,
    notice_until_ms,
)
from streams.topics import merged_spec

CONFIRM_S: Final = 5.0  # between questions whether the registry still has the output's ids


class RunningTable:
    """Runs until `close`.

    Attributes:
        input: None while the node holds no partition, or the table is read-only.
        skipped: What this node has not loaded.
    """

    def __init__(self, context: TableContext, table: Table, catalog: ShapeCatalog) -> None:
        self.table = table
        self.input: TableInput | None = None
        self.skipped = Skipped()
        spec = merged_spec(context.topic_settings(), table.output)
        id_prefix = f"{group_of(context.region)}-table:{table.topic}:"
        log_ = context.manager.context.log
        self.publishers = Publishers(log_, spec, id_prefix, context.round_s, context.fail)
        self._layouts = OutputLayouts(context, table)
        self._reader = OutputReader(log_, table.output, spec.partition_count)
        self._context = context
        self._catalog = catalog
        self._held: Mapping[int, OwnedPartition] = {}
        self._shape_ids: dict[int, set[str]] = {}  # ids of entities, by partition
        self._stops: list[Callable[[], None]] = []
        self._shapes_changed = Wakeup()
        # Only the partitions' own writers are used, and a fenced one is given up.
        retried = (Exception, WriterFencedError)
        self._retries = Retries("table.failed", on=retried, has_own_status=True, table=table.topic)
        self._confirmed_s = now_s()
        self._tasks: set[asyncio.Task[None]] = set()
        self._loading: asyncio.Task[None] | None = None
        catalog.listeners.append(self._shapes_changed.set)
        self._spawn(self._keep_shapes)

    def follow(
        self, held: Mapping[int, OwnedPartition], shape_ids_in: Callable[[int, str], set[str]]
    ) -> None:
        """Work for these partitions, and no others.

        Args:
            held: By number.
            shape_ids_in: Returns the ids that one of them has in the key-space of a table's output.
        """
        if held == self._held:
            return
        self._shape_ids = {
            number: self._shape_ids[number]
            if self._held.get(number) is owned
            else shape_ids_in(number, self.table.output)
            for number, owned in held.items()
        }
        self._held = held
        self._listen_for_shapes()
        context = self._context
        self.publishers.follow(held, self._output_of)
        if self._loading is not None:
            self._loading.cancel()
        self.input = None
        if held and not self.table.read_only:
            self.input = TableInput(context, self.table, self._catalog, held, self.skipped)
            self._loading = self._spawn(self.input.run)

    def troubles(self) -> list[str]:
        """Say what keeps rows from being loaded, or their schemas from being registered."""
        troubles = [f"its schemas wait: {self._retries.trouble}"] if self._retries.error else []
        if self.input is not None and self.input.retries.error:
            troubles.append(f"{self.table.topic} is not loaded: {self.input.retries.trouble}")
        elif self.input is not None and (stuck := self.input.stuck):
            troubles.append(_stuck_trouble(self.table.topic, stuck))
        elif self.input is not None and self.input.behind_s > BEHIND_S:
            trouble = f"{self.table.topic} is loaded {self.input.behind_s:.0f} s behind"
            if place := self.input.open_transaction:
                trouble += (
                    f", because of an open transaction at offset {place.offset} of "
                    f"{place.topic}/{place.partition}: have its producer commit or abort it"
                )
            troubles.append(trouble)
        return troubles

    def warnings(self) -> list[str]:
        """Say why rows may be lacking or have another form, although the table goes on."""
        context, topic = self._context, self.table.topic
        own = [letters_warning(None)] if context.letters.count(topic) else []
        if topic in context.with_events and topic in context.unstated:
            own.append(NO_ENVELOPE_WARNING)
        others = sorted({*self._regions_with_letters()} - {self._context.region})
        return [*own, *map(letters_warning, others)]

    def advice(self) -> str:
        """Say why a join with the output would miss rows, and how to mend that; else empty."""
        publishers = self.publishers.by_partition.values()
        layouts = (publisher.layout for publisher in publishers if publisher.is_filled)
        return next(map(self._layouts.advice, layouts), "")

    async def close(self) -> None:
        """Stop; nothing is deleted."""
        self.follow({}, lambda _number, _key_space: set())
        self._catalog.listeners.remove(self._shapes_changed.set)
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self.publishers.close()

    def _output_of(self, owned: OwnedPartition) -> RowOutput:
        topic = self.table.topic
        return RowOutput(self._context, topic, self._catalog, self._layouts, self._reader, owned)

    def _regions_with_letters(self) -> Iterator[str]:
        for number, owned in self._held.items():
            for entity_id in self._shape_ids.get(number, ()):
                region = notice_region(entity_id)
                if region and notice_until_ms(owned.state.read(entity_id)) > wall_ms():
                    yield region

    async def _tell_of_letters(self) -> None:
        """Every region's output lacks the rows of our letters."""
        context, topic = self._context, self.table.topic
        entity_id = notice_id(topic, context.region)
        owned = self._held.get(partition_of(entity_id, context.manager.view.store.partition_count))
        if owned is None or not context.letters.is_known:
            return
        until_ms = notice_until_ms(owned.state.read(entity_id))
        has_letters = context.letters.count(topic) > 0
        if notice := due_notice(entity_id, until_ms, wall_ms(), has_letters=has_letters):
            await self._catalog.write(owned, [notice])

    def _listen_for_shapes(self) -> None:
        while self._stops:
            self._stops.pop()()
        key_space = self.table.output
        for number, owned in self._held.items():

            def on_changed(entity_id: str, number: int = number) -> None:
                self._shape_ids[number].add(entity_id)
                self._shapes_changed.set()

            self._stops.append(KeySpaceListeners.listen(owned.state, key_space, on_changed))
        self._shapes_changed.set()

    async def _keep_shapes(self) -> NoReturn:
        await self._retries.repeat(self._update_shapes, CONFIRM_S, sleep=self._shapes_changed.sleep)

    async def _update_shapes(self) -> None:
        if due := await self._layouts.exchange(self._held, self._shape_ids):
            await self._catalog.write(due[0], [due[1]])
        await self._tell_of_letters()
        for number, owned in self._held.items():
            await self._catalog.exchange(owned, [*self._shape_ids.get(number, ())])
        if confirms := now_s() >= self._confirmed_s + CONFIRM_S:
            self._confirmed_s = now_s()
        if self._held:
            await self._catalog.register(confirms=confirms)

    def _spawn(self, work: Work) -> "asyncio.Task[None]":
        async def run() -> None:
            with vital(self._context.fail):
                await work()

        task = asyncio.ensure_future(run())
        task.add_done_callback(self._tasks.discard)
        self._tasks.add(task)
        return task


def _stuck_trouble(topic: str, errors: Mapping[int, LogError]) -> str:
    first = min(errors)
    error = errors[first]
    others = f" (partitions: {len(errors):,})" if len(errors) > 1 else ""
    trouble = f"{topic}/{first} is not loaded{others}: {describe(error)}"
    if isinstance(error, CorruptBatchError):
        trouble += (
            ": make another replica the leader, or delete all records before offset "
            f"{error.next_offset} with kafka-delete-records"
        )
    return trouble
