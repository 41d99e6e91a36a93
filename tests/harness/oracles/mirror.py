"""The promise under test: the copy equals the source, or status names the partition and the cause.

Status has `STATUS_S` to admit a difference. A partition that admits only to being behind has
`SETTLE_S` to catch up. On an overloaded machine, stretch both with the variable `FAULTS_SLOWDOWN`.
"""

import itertools
import os
import time
from collections import Counter
from dataclasses import dataclass, field

SLOWDOWN = float(os.environ.get("FAULTS_SLOWDOWN", "1"))
STATUS_S = 15 * SLOWDOWN
SETTLE_S = 120 * SLOWDOWN
POLL_S = 1.0
HELD_UP = ("stopped", "down", "waiting", "paused")
# The only warnings that explain a difference in records.
EXPLAINING_WARNINGS = (
    "DeletesMayBeMissing",
    "ForeignRecords",
    "SettingCorrected",
    "ShorterRetention",
    "TargetTrimmed",
)


class SilentDifferenceError(AssertionError):
    """Records, their order or a group's position differ from what status or a command says."""


def polls(timeout_s=SETTLE_S):
    """Yield about once a second until the time is up."""
    deadline = time.monotonic() + timeout_s
    while time.monotonic() < deadline:
        yield
        time.sleep(POLL_S)


def eventually(probe, what, timeout_s=SETTLE_S):
    """Return the first true result of `probe`."""
    for _ in polls(timeout_s):
        if result := probe():
            return result
    raise AssertionError(f"not within {timeout_s:g} s: {what}")


@dataclass
class Oracle:
    """Judges one mirrored topic. Call it while nobody writes to the source.

    Attributes:
        source: A `Region`; `target` likewise.
        copy: Name of the mirror topic, if not the default.
        is_compacted: Kafka may remove a superseded record from either side.
        optional: Values that either side may lack: the operator deleted or skipped them.
    """

    source: object
    target: object
    topic: str
    copy: str = ""
    is_compacted: bool = False
    optional: set = field(default_factory=set)

    def __post_init__(self):
        self.copy = self.copy or f"{self.source.name}.{self.topic}"

    def check(self):
        """Wait until each partition is equal or explained; return {partition: reason} of those."""
        return self._watch(accept_causes=True)

    def until_equal(self):
        """Wait until the copy equals the source, holding status to its promise meanwhile."""
        self._watch(accept_causes=False)

    def check_order(self):
        """For values that count up as they are produced, in whichever region: so must both logs.

        No status excuses a repeat, or a mirrored record behind one produced after a promotion.
        """
        for region, topic in ((self.source, self.topic), (self.target, self.copy)):
            for partition, records in region.kafka.read(topic).items():
                numbers = [int(record.value) for record in records.values()]
                for earlier, later in itertools.pairwise(numbers):
                    if later <= earlier:
                        where = f"{topic}/{partition} in {region.name}"
                        raise SilentDifferenceError(f"{where}: {later} comes after {earlier}")

    def unreplicated(self):
        """Return {(partition, source offset): value} of the records that the copy lacks."""
        present = values_of(self.target.kafka.read(self.copy)) | self.optional
        return {
            (partition, offset): record.value
            for partition, records in self.source.kafka.read(self.topic).items()
            for offset, record in records.items()
            if record.value not in present
        }

    def differences(self):
        """Describe each partition that differs."""
        copies = self.target.kafka.read(self.copy)
        described = {
            partition: self.difference([*records.values()], [*copies.get(partition, {}).values()])
            for partition, records in self.source.kafka.read(self.topic).items()
        }
        return {partition: text for partition, text in described.items() if text}

    def difference(self, source, copy):
        """Describe how two lists of records differ; empty if they do not."""
        in_source, in_copy = Counter(source), Counter(copy)
        if repeated := sum(max(0, n - max(1, in_source[r])) for r, n in in_copy.items()):
            return f"{repeated} records are repeated"
        source, copy = self._required(source), self._required(copy)
        if source == copy:
            return ""
        missing, extra = Counter(source) - Counter(copy), Counter(copy) - Counter(source)
        if not missing and not extra:
            return "records are out of order"
        return f"{missing.total()} missing and {extra.total()} extra, first {[*missing, *extra][0]}"

    def _required(self, records):
        if self.is_compacted:
            latest = {record.key: record for record in records}
            records = [r for r in records if latest[r.key] is r and r.value is not None]
        return [record for record in records if record.value not in self.optional]

    def _watch(self, *, accept_causes):
        silent_since = {}
        for _ in polls():
            asked_at = time.monotonic()
            # Status first: a copy that catches up in between is then no false alarm.
            row = self.target.status(self.topic)
            differences = self.differences()
            causes = {partition: named_cause(row, partition) for partition in differences}
            if not differences or (accept_causes and all(causes.values())):
                return causes
            silent_since = {
                partition: silent_since.get(partition, asked_at)
                for partition, cause in causes.items()
                if not cause and not _admits_lag(row, partition)
            }
            if any(asked_at - since > STATUS_S for since in silent_since.values()):
                raise SilentDifferenceError(f"{self.topic}: {differences}; status: {row}")
        raise AssertionError(f"{self.topic} never settled: {differences}; status: {row}")


def values_of(partitions):
    """Return the set of values in the result of `StockKafka.read`."""
    return {record.value for records in partitions.values() for record in records.values()}


def require(is_kept, text):
    """Count a broken promise about records or a group's position as a silent difference."""
    if not is_kept:
        raise SilentDifferenceError(text)


def named_cause(row, partition):
    """Return the cause that a status row gives for a partition; empty if there is none."""
    status = _partition(row, partition)
    if status.get("state") in HELD_UP:
        return status["reason"]
    return next((w for w in status.get("warnings", ()) if w.startswith(EXPLAINING_WARNINGS)), "")


def _admits_lag(row, partition):
    status = _partition(row, partition)
    return status.get("state") in ("starting", "catching up") or bool(status.get("lag_records"))


def _partition(row, partition):
    return (row or {}).get("partitions", {}).get(str(partition), {})
