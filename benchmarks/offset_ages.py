"""The age of a group's synced offsets, for `benchmarks.failover`.

It is the time from a commit at home until the group's offset in the other region has passed the
same records, so it includes the copy's lag.
"""

import contextlib
import itertools
import operator
import statistics
import threading
import time
from bisect import bisect_left
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from confluent_kafka import Consumer, KafkaException, TopicPartition

SAMPLE_S: Final = 0.025  # between looks at the group's offsets
READ_S: Final = 120.0  # for the next record of the copy


class Sample(NamedTuple):
    """The group's committed offsets in one region, by partition; negative where it has none."""

    time_s: float
    offsets: list[int]


class OffsetSampler:
    """Notes the group's committed offsets in a region, as an outsider, until it is stopped."""

    def __init__(self, bootstrap: str, group: str, topic: str, partition_count: int) -> None:
        self._samples: list[Sample] = []
        self._consumer = Consumer(
            {"bootstrap.servers": bootstrap, "group.id": group, "log_level": 0}
        )
        self._partitions = [TopicPartition(topic, number) for number in range(partition_count)]
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        while not self._is_over.wait(SAMPLE_S):
            with contextlib.suppress(KafkaException):  # its broker is killed
                committed = self._consumer.committed(self._partitions, timeout=1)
                self._samples.append(Sample(time.monotonic(), [tp.offset for tp in committed]))
        self._consumer.close()

    def stop(self) -> list[Sample]:
        """Return the samples."""
        self._is_over.set()
        self._thread.join()
        return self._samples


def first_unread(
    bootstrap: str, topic: str, partition_count: int, samples: Sequence[Sample]
) -> list[Sample]:
    """Translate samples of the copy into offsets of the source, by the records that they pass.

    A record's value is its number, and the producer deals the numbers to the partitions in turn.
    """
    settings = {"group.id": "translator", "enable.auto.commit": False, "enable.partition.eof": True}
    consumer = Consumer({"bootstrap.servers": bootstrap, "log_level": 0, **settings})
    consumer.assign([TopicPartition(topic, number, 0) for number in range(partition_count)])
    copy_offsets: list[list[int]] = [[] for _ in range(partition_count)]
    source_ends = [[0] for _ in range(partition_count)]  # after none, one, ... of these records
    ended: set[int | None] = set()
    with contextlib.closing(consumer):
        while len(ended) < partition_count:
            message: Any = consumer.poll(READ_S)
            if message is None:
                raise SystemExit(f"the end of the copy did not come in {READ_S:g} s")
            if message.error():
                ended.add(message.partition())
            else:
                copy_offsets[message.partition()].append(message.offset())
                source_ends[message.partition()].append(int(message.value()) // partition_count + 1)
    return [
        Sample(
            time_s,
            [source_ends[p][bisect_left(copy_offsets[p], at)] for p, at in enumerate(offsets)],
        )
        for time_s, offsets in samples
    ]


def ages(at_home: Sequence[Sample], away: Sequence[Sample]) -> dict[str, float]:
    """Return the median and the largest age; all samples are in the source's offsets.

    A commit that was still on its way when the home was lost counts only towards the largest.
    """
    lost_s = at_home[-1].time_s
    arrived_s, pending_s = [], []
    for before, commit in itertools.pairwise(at_home):
        if commit.offsets == before.offsets:
            continue
        passed_s = (
            sample.time_s
            for sample in away
            if all(map(operator.ge, sample.offsets, commit.offsets))
        )
        if (time_s := next(passed_s, None)) is None:
            pending_s.append(lost_s - commit.time_s)
        else:
            arrived_s.append(max(0.0, time_s - commit.time_s))
    if not arrived_s:
        return {}
    return {
        "age_median_s": round(statistics.median(arrived_s), 2),
        "age_max_s": round(max(arrived_s + pending_s), 2),
    }
