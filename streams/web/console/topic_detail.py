"""One mirror topic beside its source: offsets, differing settings, ways out of a stop. Pure."""

from collections.abc import Iterator, Mapping
from typing import Any, Final, cast

from streams.mirror.answers.topics import (
    DifferingSetting,
    PartitionDetail,
    ResumeChoice,
    RuleOptions,
    TopicDetail,
    TopicEnd,
)
from streams.mirror.model.copy_status import total
from streams.mirror.model.problems import BAD_RECORD, POSITION_LOST, Cause
from streams.mirror.model.topic_rows import PartitionRow, TopicRow
from streams.mirror.rules.rule import BATCH_BYTES_MAX, SAFEGUARDS, Rule
from streams.mirror.status.region_view import brief_topic

Json = dict[str, Any]

_INTENDED: Final = {**SAFEGUARDS, "max.message.bytes": str(BATCH_BYTES_MAX)}
_RETRY: Final = "Tries the same record again. Change the mirror topic's settings first."
_EARLIEST: Final[Mapping[str, str]] = {
    Cause.RETENTION_OVERRUN: "Continues with the oldest record left. The deleted ones are lost.",
    Cause.TOPIC_RECREATED: "Appends the new topic after the existing records.",
    Cause.LOG_TRUNCATED: "Appends the whole partition again, so consumers see duplicates.",
    Cause.TARGET_TRUNCATED: "Continues at the first lost record, or earlier.",
    Cause.UNKNOWN_POSITION: "Appends the whole partition, so consumers may see duplicates.",
    Cause.RECORD_TOO_LARGE: _RETRY,
    Cause.RECORD_REFUSED: _RETRY,
    Cause.CORRUPT_BATCH: "Tries the same batch again.",
}
_LATEST: Final = "Skips everything written so far. Those records are never mirrored."


def topic_detail(
    row: TopicRow, source: Json, target: Json, rule: Rule | None = None
) -> TopicDetail:
    """Join a status row with `Inspector.describe` of both ends; one that failed has `error`."""
    return {
        **brief_topic(row),
        "ends": {"source": _end(source), "target": _end(target)},
        "partitions": [*_partitions(row, source, target)],
        "settings": _differing_settings(source, target),
        "ways_out": [*_ways_out(row)],
        "rule": None if rule is None else cast("RuleOptions", rule.to_fields()),
    }


def _end(description: Json) -> TopicEnd:
    return {
        "partition_count": description.get("partition_count"),
        "replication_factor": description.get("replication_factor"),
        "under_replicated": description.get("under_replicated"),
        "error": description.get("error"),
    }


def _partitions(row: TopicRow, source: Json, target: Json) -> Iterator[PartitionDetail]:
    source_bounds = _bounds(source)
    target_bounds = _bounds(target)
    for number, status in row["partitions"].items():
        source_start, source_end = source_bounds.get(int(number), (None, None))
        target_start, target_end = target_bounds.get(int(number), (None, None))
        measured_end = total((status["offset"], status["lag_records"]))
        if source_start is not None and measured_end is not None:
            # The end that the lag was measured against; a busy partition has grown since.
            source_end = measured_end
            source_start = min(source_start, source_end)
        yield {
            "partition": int(number),
            **status,
            "source_start": source_start,
            "source_end": source_end,
            "target_start": target_start,
            "target_end": target_end,
        }


def _bounds(description: Json) -> dict[int, tuple[int, int]]:
    return {
        row["partition"]: (row["start_offset"], row["high_watermark"])
        for row in description.get("partitions", ())
    }


def _differing_settings(source: Json, target: Json) -> list[DifferingSetting] | None:
    """Return None unless both ends are known. Kafka versions differ in the settings they have."""
    if "settings" not in source or "settings" not in target:
        return None
    there, here = source["settings"], target["settings"]
    return [
        {
            "name": name,
            "source": there[name],
            "target": here[name],
            "is_intended": _INTENDED.get(name) == here[name],
        }
        for name in sorted(there.keys() & here.keys())
        if there[name] != here[name]
    ]


def _ways_out(row: TopicRow) -> Iterator[ResumeChoice]:
    """Yield each `at` of `resume` that would move a stopped partition, and what it would do."""
    stops = {
        int(number): status
        for number, status in row["partitions"].items()
        if status["cause"] in POSITION_LOST | BAD_RECORD
    }
    effects = {
        "earliest": {number: _EARLIEST[stop["cause"]] for number, stop in stops.items()},
        "next": {number: text for number, stop in stops.items() if (text := _next(stop))},
        "latest": dict.fromkeys(stops, _LATEST),
    }
    for at, by_partition in effects.items():
        if by_partition:
            effect = " ".join(dict.fromkeys(by_partition.values()))
            yield {"at": at, "partitions": [*by_partition], "effect": effect}


def _next(stop: PartitionRow) -> str:
    if stop["cause"] in BAD_RECORD:
        unit = "batch" if stop["cause"] == Cause.CORRUPT_BATCH else "record"
        return f"Skips the {unit} that cannot be mirrored."
    has_offset = stop["resume_offset"] is not None
    return "Continues at the offset that the partition's status names." if has_offset else ""
