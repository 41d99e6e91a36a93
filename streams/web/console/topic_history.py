"""Lag and throughput of mirror topics over the last hour, from samples at any interval. Pure."""

import bisect
import math
from array import array
from collections.abc import Iterable, Sequence
from typing import Any, Final

from streams.mirror.model.topic_rows import TopicRow
from streams.web.api.mirror import SPAN_S_MAX

SAMPLES_MAX: Final = 240  # of one topic; beyond that, the older half is thinned
POINTS: Final = 180
GAP_S: Final = 90.0  # a sample says nothing about later times
COLUMNS: Final = ("lag_records", "lag_s", "records_s", "bytes_s")
_SAMPLED: Final = ("at_s", "partitions", "lag_records", "lag_s", "records", "bytes")

Key = tuple[str, str, str]
"""Source region, target region and topic."""
Columns = dict[str, list[Any]]


class TopicHistory:
    """Samples of this node's partitions. Arrays, with NaN for unknown, keep a topic under 12 kB."""

    def __init__(self) -> None:
        self._samples: dict[Key, dict[str, array[float]]] = {}

    def add(self, at_s: float, rows: Iterable[TopicRow]) -> None:
        """Sample these topics, and forget all others."""
        before, self._samples = self._samples, {}
        for row in rows:
            key = (row["from"], row["to"], row["topic"])
            samples = self._samples[key] = before.get(key) or {n: array("d") for n in _SAMPLED}
            values = {
                "at_s": at_s,
                "partitions": len(row["partitions"]),
                "lag_records": row["lag_records"],
                "lag_s": row["lag_s"],
                "records": row["records"],
                "bytes": row["bytes"],
            }
            if row["side"] == "source":  # only the target counts what is mirrored
                values |= {"records": None, "bytes": None}
            expired = max(0, bisect.bisect(samples["at_s"], at_s - SPAN_S_MAX) - 1)
            for name, column in samples.items():
                del column[:expired]
                value = values[name]
                column.append(math.nan if value is None else value)
            if len(samples["at_s"]) > SAMPLES_MAX:
                _thin(samples)

    def columns(self, key: Key, times_s: Sequence[int]) -> Columns:
        """Return `COLUMNS` at these times, and how many `partitions` they cover."""
        samples = self._samples.get(key)
        points = [_point(samples, at_s) if samples else {} for at_s in times_s]
        return {name: [point.get(name) for point in points] for name in ("partitions", *COLUMNS)}


def times(until_s: int, span_s: int) -> list[int]:
    """Return evenly spaced times that end at `until_s`."""
    return [*range(until_s, until_s - span_s - 1, -max(1, span_s // POINTS))][::-1]


def joined_columns(parts: Sequence[Columns], partition_count: int) -> Columns:
    """Add up the nodes' columns. Where they miss a partition, the total is unknown."""
    result: Columns = {name: [] for name in COLUMNS}
    for index in range(len(parts[0]["partitions"])):
        present = [part for part in parts if part["partitions"][index]]
        covered = sum(part["partitions"][index] for part in present)
        for name, column in result.items():
            values = [part[name][index] for part in present]
            is_known = values and None not in values and covered == partition_count
            column.append((max if name == "lag_s" else sum)(values) if is_known else None)
    return result


def _thin(samples: dict[str, "array[float]"]) -> None:
    """Keep only as many of the older samples as leave no gap."""
    times_s, kept = samples["at_s"], [0]
    for index in range(1, len(times_s)):
        is_old = index < SAMPLES_MAX // 2
        if not is_old or times_s[index + 1] - times_s[kept[-1]] > GAP_S / 2:
            kept.append(index)
    for name, column in samples.items():
        samples[name] = array("d", [column[index] for index in kept[-SAMPLES_MAX:]])


def _point(samples: dict[str, "array[float]"], at_s: int) -> dict[str, float | None]:
    times_s = samples["at_s"]
    last = bisect.bisect(times_s, at_s) - 1
    if last < 0 or at_s - times_s[last] > GAP_S:
        return {}
    point = {name: samples[name][last] for name in ("partitions", "lag_records", "lag_s")}
    end = min(last + 1, len(times_s) - 1)
    for name in ("records", "bytes") if end and times_s[end] > times_s[end - 1] else ():
        growth = samples[name][end] - samples[name][end - 1]
        if growth >= 0:  # a rebalance restarts the counters
            point[f"{name}_s"] = growth / (times_s[end] - times_s[end - 1])
    return {name: None if math.isnan(value) else round(value, 1) for name, value in point.items()}
