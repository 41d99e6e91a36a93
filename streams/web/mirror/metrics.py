"""Mirror status rows as Prometheus metrics. An unknown value has no series; it is never 0."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    Metric,
    SummaryMetricFamily,
)

from streams.mirror.model.problems import Problem

Row = Mapping[str, Any]

_GAUGES: Final = {
    "lag_s": ("lag_seconds", "Age of the oldest record that is not mirrored yet"),
    "lag_records": ("lag_records", "Offsets up to the high watermark that are not mirrored yet"),
    "catch_up_s": ("catch_up_seconds", "Forecast time until the mirror has caught up"),
}


def mirror_metrics(region: str, rows: Sequence[Row]) -> Iterator[Metric]:
    """Yield the metrics of both ends, under different names so that sums count nothing twice."""
    incoming = [row for row in rows if row["to"] == region]
    outgoing = [row for row in rows if row["to"] != region]
    yield from _state_and_lag("dwcp_mirror", "origin", "from", incoming)
    yield from _state_and_lag("dwcp_mirror_source", "peer", "to", outgoing)

    labels = ["origin", "topic"]
    records = CounterMetricFamily(
        "dwcp_mirror_records", "Records copied to this region", labels=labels
    )
    text = "Bytes of the copied record batches, as their producers compressed them"
    size = CounterMetricFamily("dwcp_mirror_bytes", text, labels=labels)
    text = (
        "Time from a record's timestamp to its commit in the mirror topic, at the middle of a batch"
    )
    latency = SummaryMetricFamily("dwcp_mirror_replication_latency_seconds", text, labels=labels)
    text = "1 for each reason why a running mirror may differ from its source"
    warnings = GaugeMetricFamily("dwcp_mirror_warning", text, labels=[*labels, "cause"])
    for row in incoming:
        topic = [row["from"], row["topic"]]
        records.add_metric(topic, row["records"])
        if "bytes" in row:
            size.add_metric(topic, row["bytes"])
        if "timed_records" in row:
            latency.add_metric(topic, row["timed_records"], row["latency_sum_s"])
        for cause in sorted({Problem.parse(text).cause for text in row.get("warnings", ())}):
            warnings.add_metric([row["from"], row["topic"], cause], 1)
    yield from (records, size, latency, warnings)

    text = "Age of the newest stored position, while the source has not answered since the start"
    age = GaugeMetricFamily("dwcp_mirror_stored_age_seconds", text, labels=labels)
    for row in incoming:
        if row.get("stored_age_s") is not None:
            age.add_metric([row["from"], row["topic"]], row["stored_age_s"])
    yield age

    text = "Forecast time until retention deletes records that are not mirrored yet"
    loss = GaugeMetricFamily("dwcp_mirror_retention_loss_seconds", text, labels=["peer", "topic"])
    for row in outgoing:
        if row.get("retention_loss_s") is not None:
            loss.add_metric([row["to"], row["topic"]], row["retention_loss_s"])
    yield loss


def group_metrics(rows: Sequence[Row]) -> Iterator[Metric]:
    """Count consumer groups by sync state. Their names are unbounded, so they are no labels."""
    text = "Consumer groups by the state of their offset sync"
    gauge = GaugeMetricFamily("dwcp_mirror_groups", text, labels=["home", "state"])
    for row in rows:
        gauge.add_metric([row["home"], row["state"]], row["groups"])
    yield gauge


def drill_metrics(drills: Sequence[Row]) -> Iterator[Metric]:
    """Yield age and verdict of each source's last drill."""
    for field, name, text in (
        ("age_s", "dwcp_mirror_drill_age_seconds", "Time since the last drill"),
        ("ok", "dwcp_mirror_drill_ok", "1 if the last drill passed, else 0"),
    ):
        gauge = GaugeMetricFamily(name, text, labels=["origin"])
        for drill in drills:
            gauge.add_metric([drill["from"]], float(drill[field]))
        yield gauge


def _state_and_lag(prefix: str, label: str, key: str, rows: Sequence[Row]) -> Iterator[Metric]:
    labels = [label, "topic"]
    side = "at the source" if key == "to" else "at the target"
    text = f"1 for the worst state among this node's partitions of a topic, {side}"
    state = GaugeMetricFamily(f"{prefix}_state", text, labels=[*labels, "state"])
    for row in rows:
        state.add_metric([row[key], row["topic"], row["state"]], 1)
    yield state
    for field, (name, text) in _GAUGES.items():
        gauge = GaugeMetricFamily(f"{prefix}_{name}", f"{text}, {side}", labels=labels)
        for row in rows:
            if row.get(field) is not None:
                gauge.add_metric([row[key], row["topic"]], row[field])
        yield gauge
