"""The promise under test: the copy equals the source, or status names the partition and the cause.

How soon status admits a difference is for the simulations to assert, in virtual time.
"""

import itertools
from collections import Counter
from dataclasses import dataclass, field

from tests.harness.polling import polls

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


def violations(source, copy, number_of, *, is_compacted=False):
    """Yield the kind and a description of each way in which a partition's copy is wrong.

    Args:
        source: Its records, as a `read_committed` reader gets them.
        copy: Likewise.
        number_of: Tells a record's place in the order in which they were produced.
        is_compacted: Both sides compact when they like: only each key's last record has to stay.
    """
    originals = {number_of(record): record for record in source}
    stored = Counter(map(number_of, source))  # a producer's retry may repeat one
    seen, last = Counter(), -1
    for record in copy:
        number = number_of(record)
        if seen[number] >= max(1, stored[number]):
            yield "duplicates", f"{number} once more"
        elif number < last and not seen[number]:
            yield "reordered", f"{number} behind {last}"
        if originals.get(number, record) != record:
            yield "altered", f"{number}"
        elif number not in originals and not is_compacted:
            yield "invented", f"{number}"
        seen[number] += 1
        last = max(last, number)
    newest = {record.key: number_of(record) for record in source}
    for number in sorted((Counter(newest.values()) if is_compacted else stored) - seen):
        yield "lost", f"lacks {number}"


def judge_copies(verdict, region, sources, copies, compacted):
    """Tell a `Verdict` what is wrong with the copies in `region`.

    Both are {(source topic, partition): records}, whose writers number them in a header.
    `compacted` names the topic that is.
    """
    for (topic, partition), source in sources.items():
        copy = copies.get((topic, partition), ())
        for kind, text in violations(source, copy, _number, is_compacted=topic == compacted):
            verdict.note(kind, f"{region} {topic}/{partition}: {text}")


def seen_again(copies):
    """Return how many records came more than once."""
    return sum(len(copy) - len({*map(_number, copy)}) for copy in copies.values())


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
        """Wait until the copy equals the source."""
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
        places = {record: at for at, record in enumerate(dict.fromkeys((*source, *copy)))}
        if any(kind == "duplicates" for kind, _ in violations(source, copy, places.get)):
            return "records are repeated"
        source, copy = self._required(source), self._required(copy)
        if source == copy:
            return ""
        counts = Counter(kind for kind, _ in violations(source, copy, places.get))
        first = next(pair for pair in itertools.zip_longest(source, copy) if pair[0] != pair[1])
        return f"{dict(counts)}, first {first}"

    def _required(self, records):
        if self.is_compacted:
            latest = {record.key: record for record in records}
            records = [r for r in records if latest[r.key] is r and r.value is not None]
        return [record for record in records if record.value not in self.optional]

    def _watch(self, *, accept_causes):
        for _ in polls():
            # Status first: a copy that catches up in between is then no false alarm.
            row = self.target.status(self.topic)
            differences = self.differences()
            causes = {partition: named_cause(row, partition) for partition in differences}
            if not differences or (accept_causes and all(causes.values())):
                return causes
        if not all(cause or _admits_lag(row, partition) for partition, cause in causes.items()):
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


def _number(record):
    return int(dict(record.headers)["number"])


def _admits_lag(row, partition):
    status = _partition(row, partition)
    return status.get("state") in ("starting", "catching up") or bool(status.get("lag_records"))


def _partition(row, partition):
    return (row or {}).get("partitions", {}).get(str(partition), {})
