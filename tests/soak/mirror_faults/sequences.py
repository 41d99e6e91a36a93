"""Seeded random sequences of what operators do, each on a topic and a group of its own.

The seed fixes the steps. Timing, and so what the mirror has seen before each step, varies.
"""

import contextlib
import itertools
import random
import sys
import time
from collections import Counter
from http import HTTPStatus

from confluent_kafka import KafkaException
from confluent_kafka.admin import OffsetSpec

from tests.harness.mirror_regions import SOURCE, RefusedError, until_status
from tests.harness.oracles.mirror import Oracle, require
from tests.harness.polling import PATIENCE_S, eventually, polls
from tests.harness.stock import unless_deleted
from tests.soak.mirror_faults.cases import COMPACT_AT_ONCE, fail_over

STEP_COUNT = 10
QUIET_GROUP_S = 12  # a move is refused for about this long after a commit
RESUMABLE = ("TopicRecreated", "RetentionOverrun")
WEIGHTS = {
    "write": 5,
    "write_transaction": 1,
    "check": 3,
    "grow": 1,
    "trim": 1,
    "compact": 1,
    "alter_source": 1,
    "alter_copy": 1,
    "recreate_source": 1,
    "delete_copy": 1,
    "recreate_copy": 1,
    "pause_or_resume": 1,
    "remove_and_add": 1,
    "consume": 3,
    "reset_group": 1,
    "move_group": 4,
}
# Until one of these steps, every move of the group has to be accepted.
OBSTACLES = {
    "trim",
    "compact",
    "alter_copy",
    "recreate_source",
    "delete_copy",
    "recreate_copy",
    "pause_or_resume",
    "reset_group",
}
SOURCE_SETTINGS = (
    {"message.timestamp.type": "LogAppendTime"},
    {"compression.type": "gzip"},
    {"retention.ms": "-1"},
)
COPY_SETTINGS = (
    {"max.message.bytes": "300"},
    {"compression.type": "lz4"},
    {"message.timestamp.type": "LogAppendTime"},
    {"cleanup.policy": "compact"},
)


class Sequence:
    """One sequence; `run` raises if a promise is broken, and otherwise counts what happened."""

    def __init__(self, regions, topic, seed, outages):
        self.regions, self.topic, self.group = regions, topic, topic
        self.outages = outages
        self.random = random.Random(seed)
        self.steps, same_name = self._draw()
        self.partitions = self.random.randint(1, 2)
        self.rule = {"same_name": same_name, "on_overrun": ("stop", "continue")[seed % 4 == 2]}
        self.oracle = Oracle(regions.source, regions.target, topic, topic * same_name)
        self.home, self.away = (regions.source, topic), (regions.target, self.oracle.copy)
        self.is_paused = False
        self.may_refuse = False
        self.committed_at = 0.0
        self.numbers = itertools.count()
        self.outcomes = Counter()

    @property
    def source(self):
        return self.oracle.source.kafka

    @property
    def target(self):
        return self.oracle.target.kafka

    def run(self):
        steps = ["create", *self.steps, "recover"]
        for number, step in enumerate(steps):
            self.may_refuse |= step in OBSTACLES
            self.outages.between_steps()
            try:
                getattr(self, step)()
            except Exception as error:
                error.add_note(f"steps: {' '.join(steps[: number + 1])}")
                raise
        self.oracle.target.mirror("remove", self.topic)
        self.regions.source.ask("/mirror/groups/remove", {"group": self.group})
        return self.outcomes

    def create(self):
        self.source.create(self.topic, self.partitions)
        eventually(self._have_leaders_started, "the new topic's leaders")
        self.write()
        self.regions.mirror("add", self.topic, **self.rule)
        self.regions.source.ask("/mirror/groups", {"group": self.group, "home": SOURCE})
        self.consume()
        self.oracle.until_equal()

    def _have_leaders_started(self):
        """Until then a batch is refused, and librdkafka may send the next one before its retry."""
        with contextlib.suppress(KafkaException):
            return self.source.offsets(self.topic, OffsetSpec.latest())
        return False

    def write(self):
        codec = self.random.choice(("none", "gzip", "snappy", "lz4", "zstd"))
        config = {"compression.type": codec, "batch.num.messages": self.random.choice((1, 7, 100))}
        config["max.in.flight"] = 1  # else a retry reorders the source itself
        self.source.write(self.topic, self._records(), self._partition(), config)

    def write_transaction(self):
        commit = self.random.random() < 0.5
        with self.source.transaction(self.topic, self._records(), self._partition(), commit=commit):
            self.write()

    def check(self):
        self.outcomes["explained" if self.oracle.check() else "equal"] += 1

    def grow(self):
        self.partitions += 1
        self.source.grow(self.topic, self.partitions)
        self.source.write(self.topic, self._records(), self.partitions - 1)

    def trim(self):
        partition = self._partition()
        records = self.source.read(self.topic)[partition]
        if doomed := self._prefix(records):
            self.oracle.optional.update(records[offset].value for offset in doomed)
            self.source.trim(self.topic, doomed[-1] + 1, partition)

    def compact(self):
        self.oracle.is_compacted = True
        self.source.alter(self.topic, COMPACT_AT_ONCE | {"cleanup.policy": "compact,delete"})
        self.write()

    def alter_source(self):
        self.source.alter(self.topic, self.random.choice(SOURCE_SETTINGS))

    def alter_copy(self):
        settings = self.random.choice(COPY_SETTINGS)
        with unless_deleted():
            self.target.alter(self.oracle.copy, settings)

    def recreate_source(self):
        self.source.delete(self.topic)
        self.source.create(self.topic, self.partitions)
        self.oracle.optional.update(b"%d" % number for number in range(next(self.numbers)))
        self.write()

    def delete_copy(self):
        with unless_deleted():
            self.target.delete(self.oracle.copy)

    def recreate_copy(self):
        self.delete_copy()
        self.target.create(self.oracle.copy, self.random.randint(1, self.partitions))

    def pause_or_resume(self):
        if self.is_paused:
            self.is_paused = not (self._resume() or self._resume(at="earliest"))
        else:
            self.regions.mirror("pause", self.topic)
            self.is_paused = True

    def remove_and_add(self):
        self.regions.mirror("remove", self.topic)
        self.write()
        self.regions.mirror("add", self.topic, **self.rule)
        self.is_paused = False
        until_status(self.regions, self.topic, lambda row: row["partitions"], "the new rule")

    def consume(self):
        region, topic = self.home
        self._commit_within(region.kafka.unread(self.group, topic))

    def reset_group(self):
        region, topic = self.home
        self._commit_within(region.kafka.read(topic))

    def move_group(self):
        """Fail over or back. An accepted move skips nothing and repeats no more than it said."""
        before = self._split(*self.home)
        patience_s = max(0, self.committed_at + QUIET_GROUP_S - time.monotonic()) + 4
        report = fail_over(self.away[0], self.group, patience_s if self.may_refuse else PATIENCE_S)
        if not report["moved"]:
            assert self.may_refuse, f"refused without need: {report['problems']}"
            self.outcomes["moves_refused"] += 1
            print(f"refused: {report['problems'][0]}", file=sys.stderr)  # noqa: T201 - progress
            return
        self._judge_move(report, *before)

    def recover(self):
        """Follow the advice in status. A named cause must not be an excuse for ever."""
        for _ in polls():
            if self.is_paused:
                self.pause_or_resume()
            causes = self.oracle.check()
            if not causes:
                self.outcomes["equal"] += 1
                return
            row = self.regions.target.status(self.topic)
            if any(cause.startswith(RESUMABLE) for cause in causes.values()):
                self._resume(at="earliest")
            elif row["state"] in ("stopped", "up"):
                self.outcomes["explained"] += 1
                return
        raise AssertionError(f"{self.topic} does not recover: {causes}")

    def _draw(self):
        """Return the steps, and whether the mirror topic keeps the name."""
        steps = self.random.choices([*WEIGHTS], [*WEIGHTS.values()], k=STEP_COUNT)
        return steps, self.random.random() < 0.3

    def _judge_move(self, report, read_before, unread_before):
        self.home, self.away = self.away, self.home
        self.committed_at = time.monotonic()
        passed, ahead = self._split(*self.home)
        require(not unread_before & passed, f"skips {unread_before & passed}: {report}")
        repeated = len(read_before & ahead)
        promised = report.get("may_repeat", 0)  # None: it says that it does not know
        require(promised is None or repeated <= promised, f"repeats {repeated}: {report}")
        self.outcomes["moves_exact" if report.get("exact") else "moves_inexact"] += 1

    def _resume(self, **fields):
        try:
            self.regions.mirror("resume", self.topic, **fields)
        except RefusedError as error:  # it needs `at`, or there is nothing to resume
            if error.status != HTTPStatus.BAD_REQUEST:
                raise
            return False
        return True

    def _split(self, region, topic):
        """Return the values behind the group's position and those ahead of it."""
        commits, behind, ahead = region.kafka.committed(self.group, topic), set(), set()
        for partition, records in region.kafka.read(topic).items():
            position = commits[partition].offset if partition in commits else 0
            for offset, record in records.items():
                (behind if offset < position else ahead).add(record.value)
        return behind, ahead

    def _commit_within(self, partitions):
        region, topic = self.home
        for partition, records in partitions.items():
            if read := self._prefix(records):
                with unless_deleted():
                    region.kafka.commit(self.group, topic, read[-1] + 1, partition)
                self.committed_at = time.monotonic()

    def _prefix(self, records):
        return [*records][: 1 + int(self.random.random() * 1.3 * len(records))]

    def _partition(self):
        return self.random.randrange(self.partitions)

    def _records(self):
        count = self.random.randint(1, 30)
        keys = (b"key%d" % self.random.randrange(20) for _ in range(count))
        return [(key, b"%d" % next(self.numbers)) for key in keys]
