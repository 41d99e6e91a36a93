"""Snapshots of one partition: at the same time, and interrupted."""

import asyncio
import itertools
from collections.abc import Sequence
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from connectors.log import NewRecord
from connectors.memory import MemoryCluster, MemoryLog
from schemas.partitioning import partition_of
from streams import topics
from streams.state.crdt import partition
from streams.state.snapshots import store
from tests.harness.events import event, put
from tests.harness.memory_region import new_cluster
from tests.harness.partitions import DrivenManager
from tests.harness.simulated.limits import small_limits

ENTITIES = [name for name in map(str, range(200)) if partition_of(name, 4) == 1]


async def test_a_last_snapshot_has_what_one_under_way_had_taken_and_never_wrote() -> None:
    """As when the timer's snapshot is cancelled by a stop, which takes the last one itself."""
    cluster, manager = await changed()
    is_writing = hold_the_first_append(manager)

    by_timer = asyncio.create_task(manager.get(1).snapshot())
    await is_writing.wait()
    last = asyncio.create_task(manager.get(1).snapshot())
    by_timer.cancel()
    await asyncio.wait({by_timer, last}, timeout=30)

    assert by_timer.cancelled()
    assert last.result() > 1
    restored = await recovered(cluster)
    assert restored.view.store.partitions[1].entities.keys() == set(ENTITIES)


async def test_small_buckets_share_a_transaction():
    cluster, manager = await changed()
    writer = manager.get(1)._core.writer
    writer.append = AsyncMock(wraps=writer.append)

    assert await manager.get(1).snapshot() > 20
    assert writer.append.await_count == 2  # the buckets, then the manifest
    assert (await recovered(cluster)).view.store.partitions[1].entities.keys() == set(ENTITIES)


@pytest.mark.parametrize(("encoding_s", "transaction_count"), [(0.0, 2), (1.0, 21)])
async def test_buckets_share_a_transaction_unless_they_are_slow_to_encode(
    monkeypatch, encoding_s, transaction_count
):
    _, manager = await changed()
    owned = manager.get(1)
    owned.state.dirty.intersection_update(sorted(owned.state.dirty)[:20])
    owned._core.writer.append = AsyncMock(wraps=owned._core.writer.append)
    monkeypatch.setattr(store, "encode_chunks", lambda _: [bytes(20_000)])
    clock = SimpleNamespace(thread_time=itertools.count(step=encoding_s).__next__)
    monkeypatch.setattr(store, "time", clock, raising=False)

    assert await owned.snapshot() == 21
    assert owned._core.writer.append.await_count == transaction_count


async def test_a_bucket_that_shrank_at_the_same_vector_is_restored_beside_its_old_chunks():
    """Releases up to 0.2.0 deleted old chunks in a second transaction, and could die before it."""
    with small_limits():
        cluster, manager = await changed()
        await manager.get(1).snapshot()
        state, writer = manager.view.store.partitions[1], manager.get(1)._core.writer
        bucket = partition.bucket_of(ENTITIES[0])
        kept, *collected = (name for name in ENTITIES if partition.bucket_of(name) == bucket)
        assert len(manager.get(1)._snapshots._chunks[bucket]) > 1
        for name in collected:
            state.entities[name].set_register(None, None, 0)  # as `collect` does
        state.drop_empty(bucket)
        state.dirty.add(bucket)
        append = writer.append
        writer.append = lambda topic, number, records, **options: append(
            topic, number, [record for record in records if record.value], **options
        )
        await manager.get(1).snapshot()

        assert kept in (await recovered(cluster)).view.store.partitions[1].entities


async def changed():
    """Return a cluster, and a node that has folded all entities and saved none."""
    cluster = new_cluster()
    manager = await recovered(cluster)
    for name in ENTITIES:
        cluster.append(topics.STATE, 1, NewRecord(None, event(put(name))))
    for record in cluster.read(topics.STATE, 1, 0, len(ENTITIES)).records:
        await manager.apply(topics.STATE, 1, [record])
    return cluster, manager


async def recovered(cluster: MemoryCluster) -> DrivenManager:
    manager = DrivenManager("ams", 4, MemoryLog(cluster))
    await manager.recover(1)
    return manager


def hold_the_first_append(manager: DrivenManager) -> asyncio.Event:
    """Let the writer's next append wait for ever; the event says that it does."""
    writer = manager.get(1)._core.writer
    append = writer.append
    is_writing = asyncio.Event()

    async def held(
        topic: str, partition: int, records: Sequence[NewRecord], **options
    ) -> list[int]:
        if not is_writing.is_set():
            is_writing.set()
            await asyncio.Event().wait()
        return await append(topic, partition, records, **options)

    writer.append = held  # type: ignore[method-assign]
    return is_writing
