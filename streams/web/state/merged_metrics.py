"""The metrics of `dwcp.merged`."""

from collections.abc import Iterator
from typing import Any

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric


def merged_metrics(status: dict[str, Any] | None) -> Iterator[Metric]:
    """Yield the metrics of the topic's status; there are none while it is off."""
    if status is None:
        return
    yield CounterMetricFamily(
        "dwcp_merged_records", "Records written to dwcp.merged", status["written"]
    )
    yield GaugeMetricFamily(
        "dwcp_merged_waiting_partitions",
        "Partitions that this node holds and does not publish now",
        len(status["waiting"]),
    )
    yield GaugeMetricFamily(
        "dwcp_merged_behind_seconds", "Age of the oldest unwritten change", status["behind_s"]
    )
    yield GaugeMetricFamily(
        "dwcp_merged_left_out_entities", "Entities that cannot be written", status["left_out"]
    )
