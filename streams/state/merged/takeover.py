"""What a publisher makes sure of before it compares its topic with its entities."""

import asyncio
import contextlib
from collections.abc import AsyncGenerator
from dataclasses import replace
from typing import Final

from connectors.log import Log, LogRecord, TopicSpec
from connectors.records import records_until
from schemas.errors import LogUnavailableError, TopicMismatchError
from streams.state.merged.records import version_of
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.snapshots.format import MergedNote
from streams.topics import APPLIED, MERGED

WAIT_S: Final = 60.0  # for records to be applied, or for a snapshot
POLL_S: Final = 0.1


async def prepare_topic(log_: Log, spec: TopicSpec, note: MergedNote) -> None:
    """Create or check the topic. Partitions that were added to ours stay empty."""
    for topic in await log_.describe_topics([spec.name]):
        is_ours = topic.topic_id == note.topic_id and note.reserved > 0
        if is_ours and topic.partition_count > spec.partition_count:
            spec = replace(spec, partition_count=topic.partition_count)
        # The remedy that `create_topics` gives for this would harm state.
        if topic.partition_count != spec.partition_count:
            raise TopicMismatchError(
                f"{spec.name} has {topic.partition_count} partitions and needs "
                f"{spec.partition_count}: {_remedy(spec.name)}"
            )
    try:
        await log_.create_topics([spec])
    except TopicMismatchError as error:
        if await log_.describe_topics([spec.name]):  # "alter it" is no advice for a stranger's
            await check_not_foreign(log_, spec.name)
            if not any((await log_.end_offsets(spec.name)).values()):
                raise TopicMismatchError(
                    f"{spec.name} is empty and has the wrong settings, as when a consumer had the "
                    "broker create it: if nobody needs it, stop its consumers, and delete it"
                ) from error
        raise


async def check_not_foreign(log_: Log, topic: str) -> None:
    """Look at the first record of every partition: ours may be empty in a stranger's topic."""
    async with contextlib.aclosing(first_records(log_, topic)) as firsts:
        async for partition, record in firsts:
            if version_of(record.headers) is None:
                raise foreign_error(topic, partition)


async def first_records(log_: Log, topic: str) -> AsyncGenerator[tuple[int, LogRecord], None]:
    """Yield each partition that has a committed record, with its first."""
    starts, ends = await log_.start_offsets(topic), await log_.end_offsets(topic)
    for partition, start in starts.items():
        async with contextlib.aclosing(
            records_until(log_, topic, {partition: start}, ends)
        ) as records:
            first = await anext(records, None)
        if first is not None:
            yield first


async def catch_up(log_: Log, owned: OwnedPartition) -> None:
    """Wait until all is applied that the logs hold now."""
    positions = owned.positions
    for topic in APPLIED:
        ends = await log_.end_offsets(topic, [owned.number])
        wanted = positions[topic]  # not the end: markers of transactions are never applied
        async for _, record in records_until(log_, topic, {owned.number: wanted}, ends):
            wanted = record.offset + 1
        for _ in range(round(WAIT_S / POLL_S)):
            if positions[topic] >= wanted:
                break
            await asyncio.sleep(POLL_S)
        else:
            raise LogUnavailableError(f"{topic}/{owned.number} is not applied to its end")


def foreign_error(topic: str, partition: int) -> TopicMismatchError:
    """Return the error for a topic that is not ours."""
    return TopicMismatchError(
        f"{topic}/{partition} has records of another application: {_remedy(topic)}"
    )


def _remedy(topic: str) -> str:
    other = "set `state.merged_topic: false`" if topic == MERGED else "remove the table"
    return f"delete the topic if nobody needs it, or {other}"
