"""Appends a failback's records in the survivor, each exactly once.

Each transaction also stores a `Progress` in `dwcp.mirror`. Its key names no source region, so
readers of positions skip it. All nodes use one transactional id, so a second command fences the
first, and reads the progress only after the first's last transaction is decided.

A topic whose rule has no transactions must not end in a commit marker: see `commit_markers`. Its
records are written before the transaction. So, as in its mirror, a crash in between repeats them.
"""

import asyncio
import contextlib
import json
from bisect import bisect_left, bisect_right
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from typing import Final

from connectors.batches.record_batch import read_header, rebuilt
from connectors.kernel.layout import CODEC_MASK
from connectors.log import (
    Append,
    AtomicWriter,
    Log,
    LogRecord,
    NewRecord,
    TopicPartition,
    Written,
    is_held_back,
)
from connectors.timing import now_s, wall_ms
from schemas.errors import LogError, LogUnavailableError
from streams import topics
from streams.mirror.inspection.inspector import Inspector, LogRange, Page, or_raise
from streams.mirror.positions.hanging import past_hanging
from streams.mirror.positions.reader import SlotReader
from streams.mirror.stranded.comparison import Comparison
from streams.mirror.stranded.model import Choice, Divergence, Place, Progress
from streams.security.kafka_access import group_of

MARKER_POLL_S: Final = 0.05
MARKER_POLLS: Final = 200
TOMBSTONES_AT_ONCE: Final = 1_000
PROGRESS_PREFIX: Final = b'["failback/'  # of each `_key`
_DELETED: Final = "/deleted"  # in `Progress.next_offsets`; no region has this name
_SLOT: Final = (topics.MIRROR, 0)


async def read_progress(log_: Log, home: str, end: int | None = None) -> dict[Place, Progress]:
    """Return the progress of each partition's last failback to a region; raises LogError."""
    prefix = _key(home).removesuffix(b"]")
    records = await SlotReader(log_, lambda key: key.startswith(prefix)).read(_SLOT[1], end)
    return {_place(record.key or b""): Progress.decode(record.value or b"") for record in records}


async def check_transactions(log_: Log, region: str) -> None:
    """Raise LogError unless we may write in transactions; it fences no running failback."""
    await (await log_.open_writer(f"{group_of(region)}-failback")).close()


async def end_hanging(log_: Log, region: str, home: str, divergences: Sequence[Divergence]) -> None:
    """Restore the lost markers of earlier appends, as their progress says; raises LogError."""
    topic_ids = {divergence.tp: divergence.survivor_id for divergence in divergences}
    bounds = await log_.partition_offsets([_SLOT, *topic_ids])
    if not any(map(is_held_back, bounds.values())):
        return
    read = read_progress(log_, home, or_raise(bounds[_SLOT]).high_watermark)
    stored = await past_hanging(log_, region, _SLOT[1], read)
    ends = dict.fromkeys(topic_ids, 0)
    for place, progress in stored.items():
        if progress.identity[0] == topic_ids.get(tp := place[:2]):
            ends[tp] = max(ends[tp], progress.records_end)
    await log_.end_hanging_transactions(ends, _transactional_id(region, home))


@contextlib.asynccontextmanager
async def failback_writer(
    log_: Log, region: str, home: str
) -> AsyncIterator[tuple[AtomicWriter, dict[Place, Progress]]]:
    """Yield the only writer, and the progress of its predecessors; raises LogError."""
    name = _transactional_id(region, home)
    writer = await log_.open_writer(name)
    try:
        read = read_progress(log_, home, await writer.claim(*_SLOT, _key(home)))
        yield writer, await past_hanging(log_, region, _SLOT[1], read)
    except LogError:
        with contextlib.suppress(LogError):  # aborts now what would block readers until it expires
            await (await log_.open_writer(name)).close()
        raise
    finally:
        await writer.close()


class Appender:
    """For one partition, whose comparison has reached the end."""

    def __init__(
        self,
        inspector: Inspector,
        writer: AtomicWriter,
        comparison: Comparison,
        progress: Progress,
    ) -> None:
        self.progress = progress
        self._inspector = inspector
        self._writer = writer
        self._comparison = comparison
        self._divergence = comparison.divergence

    async def run(self, deadline_s: float) -> bool:
        """Append what is left; False if time has run out. Raises LogError."""
        async with contextlib.aclosing(self._transactions()) as transactions:
            async for region, batches, next_offset in transactions:
                if not await self._commit(region, batches, next_offset) or now_s() >= deadline_s:
                    return False
        return True

    async def _transactions(self) -> AsyncGenerator[tuple[str, list[bytes], int], None]:
        """Yield batches to append, with the region that they are from and its next offset."""
        divergence, difference = self._divergence, self._comparison.difference
        rule, survivor, choice = self._comparison.rule, self._inspector.region, self.progress.choice
        offset = self.progress.next_offsets.get(rule.source, divergence.from_offset)
        needed = difference.needed_offsets(choice)
        while offset < divergence.to_offset and survivor not in self.progress.next_offsets:
            rest = LogRange(*divergence.tp, offset, divergence.to_offset)
            page = await self._comparison.page(rule.source, rest)
            offset = divergence.to_offset if page.is_last else page.next_offset
            self._require(rule.source, page, range(rest.start, offset), needed)
            if batches := _selected(page, lambda r: difference.for_stranded(choice, r, wall_ms())):
                yield rule.source, batches, offset
        restored = difference.restored_offsets() if choice is Choice.SKIP else []
        offset = self.progress.next_offsets.get(survivor, 0)
        needed = [range(each, each + 1) for each in restored]
        while (index := bisect_left(restored, offset)) < len(restored):
            rest = LogRange(*divergence.tp, restored[index], restored[-1] + 1)
            page = await self._inspector.page(survivor, rest)
            offset = restored[-1] + 1 if page.is_last else page.next_offset
            self._require(survivor, page, range(rest.start, offset), needed)
            if batches := _selected(page, lambda r: r if difference.is_restored(r) else None):
                yield survivor, batches, offset
        offset = self.progress.next_offsets.get(_DELETED, 0)
        tombstones = [each for each in difference.tombstones(wall_ms()) if each.offset >= offset]
        for first in range(0, len(tombstones), TOMBSTONES_AT_ONCE):
            # One batch for each: their offsets may lie further apart than a batch can span.
            portion = tombstones[first : first + TOMBSTONES_AT_ONCE]
            batches = [rebuilt([record], record.offset + 1) for record in portion]
            yield _DELETED, batches, portion[-1].offset + 1

    def _require(self, region: str, page: Page, passed: range, needed: Sequence[range]) -> None:
        """A page holds only the records that still exist: raise LogError if one is gone."""
        present = {record.offset for records in page.records() for record in records}
        first = bisect_right(needed, passed.start, key=lambda run: run.stop)
        end = bisect_left(needed, passed.stop, key=lambda run: run.start)
        for run in needed[first:end]:
            for offset in range(max(run.start, passed.start), min(run.stop, passed.stop)):
                if offset not in present:
                    self._comparison.discard()
                    topic, partition = self._divergence.tp
                    raise LogUnavailableError(
                        f"{topic}/{partition}: offset {offset} has been removed in {region} since "
                        "the plan, and cannot be appended: keep the file of stranded records, and "
                        "repeat the command for a new plan"
                    )

    async def _commit(self, region: str, batches: list[bytes], next_offset: int) -> bool:
        """Return whether the transaction had time for all batches."""
        divergence, reached = self._divergence, self.progress
        own_end = max((end for _, end in self.progress.spans), default=0)
        compared_to = max(self._comparison.end, own_end)
        is_merging = self.progress.choice is Choice.MERGE and self._comparison.difference.has_keys
        is_by_key = divergence.is_compacted or is_merging
        has_marker = self._comparison.rule.transactions
        if is_by_key and not has_marker:  # no abort could take the records back
            bounds = await self._inspector.bounds(self._inspector.region, *divergence.tp)
            if bounds.high_watermark != compared_to:
                raise _still_written(divergence.tp)

        def checkpoint(results: list[Written]) -> list[list[NewRecord]]:
            nonlocal reached
            (written,) = results
            if written.end is not None and written.offsets:
                span = range(written.offsets[0], written.end.offset)
                count = sum(read_header(batch).record_count for batch in written.batches)
                # Super users pass the fence. Aborting keeps an older value from following theirs.
                if written.is_overtaken:
                    raise _still_written(divergence.tp)
                resume_offset = written.resume_offset or next_offset
                reached = self.progress.after(
                    region, resume_offset, span, count, has_marker=has_marker
                )
            place = divergence.place if divergence.stray else divergence.tp
            key = _key(self._comparison.rule.source, *place)
            return [[NewRecord(key, reached.encode())]]

        append = Append(
            *divergence.tp,
            batches=batches,
            topic_id=divergence.survivor_id,
            is_transactional=has_marker,
            expected_end=compared_to if is_by_key else None,
        )
        (written,) = await self._writer.append_some([append], [_SLOT], checkpoint)
        self.progress = reached
        if written.refused is not None:
            raise written.refused
        await self._await_marker()
        return not written.rest

    async def _await_marker(self) -> None:
        """Kafka confirms a commit before it writes the marker, which `Progress` counts on."""
        for _ in range(MARKER_POLLS):
            bounds = await self._inspector.bounds(self._inspector.region, *self._divergence.tp)
            if bounds.last_stable_offset == bounds.high_watermark:
                return
            await asyncio.sleep(MARKER_POLL_S)
        raise _still_written(self._divergence.tp)


def _selected(page: Page, select: Callable[[LogRecord], LogRecord | None]) -> list[bytes]:
    """Rebuild a page's batches. The records keep their offsets, which tell where to resume."""
    return [
        rebuilt(selected, selected[-1].offset + 1, read_header(batch).attributes & CODEC_MASK)
        for batch, records in zip(page.batches, page.records(), strict=True)
        if (selected := [*filter(None, map(select, records))])
    ]


def _still_written(tp: TopicPartition) -> LogError:
    text = "a producer has passed the fence of {}/{}: stop it, and repeat the command"
    return LogUnavailableError(text.format(*tp))


def _transactional_id(region: str, home: str) -> str:
    return f"{group_of(region)}-failback-{home}"


def _key(home: str, *partition: str | int) -> bytes:
    return json.dumps([f"failback/{home}", *partition]).encode()


def _place(key: bytes) -> Place:
    _, topic, partition, *stray = json.loads(key)
    return topic, partition, stray[0] if stray else 0
