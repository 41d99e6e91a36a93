"""Command: the release on the path restores one partition from records pickled on stdin.

It takes a region's name, a topic and its records, and answers with the entity `e`, the fingerprint,
whether it paused, and its dead letters.
"""

import asyncio
import pickle
import sys

import structlog

from connectors.log import NewRecord
from connectors.memory import MemoryCluster, MemoryLog
from streams import topics
from streams.state.io.replica import Replica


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
    replica = Replica(region, 1, MemoryLog(cluster))
    await replica.restore()
    entity = replica.store.get("e")
    letters = cluster.read(topics.DEADLETTER, 0, *cluster.offsets(topics.DEADLETTER)[0]).records
    return {
        "document": entity and entity.materialise(),
        "fingerprint": replica.store.partitions[0].fingerprint,
        "is_paused": bool(replica.pauses),
        "letters": [(letter.key, letter.value) for letter in letters],
    }


if __name__ == "__main__":
    structlog.configure(logger_factory=structlog.PrintLoggerFactory(sys.stderr))
    request = pickle.load(sys.stdin.buffer)  # noqa: S301 - from the test that started us
    pickle.dump(asyncio.run(fold(*request)), sys.stdout.buffer)
