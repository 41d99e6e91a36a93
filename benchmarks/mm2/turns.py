"""What the turns of all parts share: waiting, watching a copy, and reporting a failure."""

import argparse
import contextlib
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import psutil
from confluent_kafka import Consumer, IsolationLevel, KafkaException, TopicPartition
from confluent_kafka.admin import OffsetSpec

from benchmarks.mm2.meter import Meter
from benchmarks.mm2.replicators import Job, Replicator
from benchmarks.mm2.site import REQUEST_MAX_S, Row, Site, TurnError, say
from schemas.errors import NodeError

MIDDLE: Final = (0.2, 0.95)  # of a topic: neither start nor end
LINE_IN_USE_BYTES: Final = 200_000  # more than listings and heartbeats take
POLL_S: Final = 0.02
STALL_MAX_S: Final = 60.0
FAILURES: Final = (
    TurnError,
    NodeError,
    KafkaException,
    OSError,
    psutil.Error,
    subprocess.TimeoutExpired,
)


def chosen(options: argparse.Namespace, names: Sequence[str]) -> list[str]:
    """Return those of a part's replicators that `--only` names, in its order."""
    return [name for name in options.only or names if name in names]


def new_job(
    site: Site, options: argparse.Namespace, region: str, topics: str, settings: Mapping[str, str]
) -> Job:
    """Return a job whose logs are where `--keep` says."""
    return Job(region, topics, settings, (options.keep or site.folder).absolute() / region)


@contextlib.contextmanager
def reported(rows: Sequence[Row]) -> Iterator[None]:
    """Announce a turn. If it fails, say so in those of its rows that are not verified yet."""
    topics = dict.fromkeys(row["topic"] for row in rows)
    say(f"{rows[0]['replicator']}: {', '.join(topics)}")
    try:
        yield
    except FAILURES as error:
        say(f"failed: {error!r}; --keep saves the logs")
        for row in rows:
            if "records" not in row:
                row["error"] = str(error) or type(error).__name__


class Patience:
    """Waits for a replicator while it lives and makes progress."""

    def __init__(self, replicator: Replicator) -> None:
        self._replicator = replicator
        self._progress = 0
        self._progress_s = time.monotonic()

    def wait(self, complaint: str, progress: int = 0) -> None:
        """Pause between two looks; raises `TurnError` if it is of no use."""
        self._replicator.check()
        if progress > self._progress:
            self._progress, self._progress_s = progress, time.monotonic()
        if time.monotonic() - self._progress_s > STALL_MAX_S:
            raise TurnError(f"timed out: it {complaint} for {STALL_MAX_S:g} s")
        time.sleep(POLL_S)


def reader_of(site: Site, copy: str, partition_count: int, patience: Patience) -> Consumer:
    """Return a consumer of a mirror topic's committed records, once there is one."""
    _wait_for_topic(site, copy, patience)
    settings = {
        "group.id": "bench",
        "enable.auto.commit": False,
        "isolation.level": "read_committed",
    }
    with site.inside("b"):
        consumer = Consumer({"bootstrap.servers": site.target.bootstrap, **settings})
    consumer.assign([TopicPartition(copy, number, 0) for number in range(partition_count)])
    return consumer


def _wait_for_topic(site: Site, copy: str, patience: Patience) -> int:
    """Return its partition count."""
    while True:
        topic = site.admins["b"].list_topics(timeout=REQUEST_MAX_S).topics.get(copy)
        if topic is not None and topic.partitions:
            return len(topic.partitions)
        time.sleep(4 * POLL_S)  # a listing is dear
        patience.wait(f"did not create {copy}")


def progress(site: Site, replicator: Replicator, copy: str, count: int) -> Iterator[int]:
    """Yield, at each look, the sum of a mirror topic's last stable offsets, until it is `count`.

    Transaction markers count too; they are a few among many thousand records.
    """
    patience, copied = Patience(replicator), 0
    numbers = range(_wait_for_topic(site, copy, patience))
    request = {TopicPartition(copy, number): OffsetSpec.latest() for number in numbers}
    while copied < count:
        patience.wait(f"added nothing to {copy}", copied)
        ends = site.admins["b"].list_offsets(request, isolation_level=IsolationLevel.READ_COMMITTED)
        with contextlib.suppress(KafkaException):  # a new partition has no leader yet
            copied = sum(end.result(REQUEST_MAX_S).offset for end in ends.values())
        yield copied


def watch(site: Site, replicator: Replicator, copy: str, count: int, value_bytes: int) -> Row:
    """Return the figures of the middle of a copy.

    Both ends of the middle lie just after a step of progress, so large steps do not bias it.
    Over a WAN, all from the first bytes on the line counts: much may have crossed it before a step.

    Args:
        site: Where it happens.
        replicator: Who copies.
        copy: The mirror topic.
        count: The records of the source topic.
        value_bytes: Their uncompressed values, in all.
    """
    meter, peak_mb = Meter(replicator.pids, site.kafka_pids), 0
    marks: list[dict[str, float]] = []
    idle_bytes = site.line_bytes() if site.wan else 0
    for copied in progress(site, replicator, copy, count):
        peak_mb = max(peak_mb, meter.memory_mb())
        line_bytes = site.line_bytes() if site.wan else 0
        if site.wan:
            passed = (line_bytes > idle_bytes + LINE_IN_USE_BYTES, copied >= count)
        else:
            passed = (copied >= MIDDLE[0] * count, copied >= MIDDLE[1] * count)
        if len(marks) < len(passed) and passed[len(marks)]:
            marks.append(meter.mark() | {"records": copied, "line_bytes": line_bytes})
    if len(marks) < len(MIDDLE) or marks[1]["records"] - marks[0]["records"] < count / 4:
        raise TurnError("it was too fast to measure; raise --mb")
    spent = {name: marks[1][name] - marks[0][name] for name in marks[0]}
    size_gb = spent["records"] / count * value_bytes / 1e9
    row = meter.row(*marks) | {
        "memory_mb": peak_mb,
        "records_per_s": round(spent["records"] / spent["s"]),
        "mb_per_s": round(size_gb * 1_000 / spent["s"], 1),
        "cpu_s_per_gb": round(spent["cpu_s"] / size_gb, 2),
        "kafka_cpu_s_per_gb": round(spent["kafka_cpu_s"] / size_gb, 2),
    }
    if site.wan:
        row["wire_bytes_per_event"] = round(spent["line_bytes"] / spent["records"])
    return row
