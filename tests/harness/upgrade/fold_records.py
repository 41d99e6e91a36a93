"""Command: the release on the path restores one partition from records pickled on stdin.

It takes a region's name, a topic and its records, and answers with the entity `e`, the fingerprint,
whether it paused, and its dead letters.
"""

import asyncio
import importlib
import pickle
import sys
from pathlib import Path

import structlog

import streams
from connectors.log import NewRecord
from connectors.memory import MemoryCluster, MemoryLog
from streams import topics


async def recover(region, log):
    """Return the store and the pauses of a node that has recovered partition 0."""
    if (Path(streams.__file__).parent / "state" / "partitions").is_dir():
        module = importlib.import_module("streams.state.partitions.manager")
        has_vectors = "neighbour_vectors" in module.StateSettings.__dataclass_fields__
        settings = module.StateSettings(region, 1, *([lambda _: []] if has_vectors else []))
        manager = module.PartitionManager(settings, log, None, None)
        await manager.recover(0)
        return manager.view.store, manager.pauses
    replica = importlib.import_module("streams.state.io.replica").Replica(region, 1, log)
    await replica.restore()
    return replica.store, replica.pauses


async def fold(region, topic, records):
    now_ms = 0
    cluster = MemoryCluster(lambda: now_ms)
    for spec in topics.topic_specs(topics.TopicSettings(1)):
        cluster.create(spec)
    for offset, time_ms, key, value, headers in records:
        now_ms = time_ms
        while cluster.offsets(topic)[0][1] < offset:
            cluster.append(topic, 0, NewRecord(None, None), is_aborted=True)
        cluster.append(topic, 0, NewRecord(key, value, headers, time_ms))
    store, pauses = await recover(region, MemoryLog(cluster))
    entity = store.get("e")
    letters = cluster.read(topics.DEADLETTER, 0, *cluster.offsets(topics.DEADLETTER)[0]).records
    return {
        "document": entity and entity.materialise(),
        "fingerprint": store.partitions[0].fingerprint,
        "is_paused": bool(pauses),
        "letters": [(letter.key, letter.value) for letter in letters],
    }


if __name__ == "__main__":
    structlog.configure(logger_factory=structlog.PrintLoggerFactory(sys.stderr))
    request = pickle.load(sys.stdin.buffer)  # noqa: S301 - from the test that started us
    pickle.dump(asyncio.run(fold(*request)), sys.stdout.buffer)
