"""Derives the first release's status fields and metrics; see docs/reference/deprecated.md."""

from collections import Counter
from collections.abc import Iterator
from typing import Any, Final

from prometheus_client.core import CounterMetricFamily, Metric

_LEVELS: Final = {"window": "H4", "delta": "H3 in H4", "prefix": "H2", "pages": "HB", "same": "H0"}
_DIRECTIONS: Final = {"links_out": "out", "links_in": "in"}
_FLOW_COUNTERS: Final = ("baseline_refreshes", "delta_units")
_LEVEL_COUNTERS: Final = {
    "level_units": "units",
    "level_raw_bytes": "raw_bytes",
    "level_encoded_bytes": "encoded_bytes",
    "level_cpu_seconds": "cpu_s",
}


def with_deprecated_fields(status: dict[str, Any]) -> dict[str, Any]:
    """Return a node's status with the old field names added to each flow."""
    return status | {
        key: [
            link | {"flows": {topic: _old_flow(flow) for topic, flow in link["flows"].items()}}
            for link in status[key]
        ]
        for key in _DIRECTIONS
        if key in status
    }


def _old_flow(flow: dict[str, Any]) -> dict[str, Any]:
    encodings = flow["encodings"]
    encoded_units = sum(counts["units"] for name, counts in encodings.items() if name != "raw")
    return flow | {
        "baseline_refreshes": flow["baseline_units"],
        "delta_units": max(0, encoded_units - flow["key_units"]),
        "levels": {_LEVELS.get(name, name): counts for name, counts in encodings.items()},
    }


def deprecated_metrics(status: dict[str, Any]) -> Iterator[Metric]:
    """Yield the old `dwcp_hde_*` counters, summed over the nodes of each peer."""
    totals: dict[str, Counter[tuple[str, ...]]] = {
        name: Counter() for name in (*_FLOW_COUNTERS, *_LEVEL_COUNTERS)
    }
    flows = (
        ((link["peer"], direction, topic), _old_flow(flow))
        for key, direction in (_DIRECTIONS | {"former_links": "out"}).items()
        for link in status.get(key, ())
        for topic, flow in link["flows"].items()
    )
    for flow_labels, flow in flows:
        for name in _FLOW_COUNTERS:
            totals[name][flow_labels] += flow[name]
        for name, field in _LEVEL_COUNTERS.items():
            for level, counts in flow["levels"].items():
                totals[name][*flow_labels, level] += counts[field]
    for name, series in totals.items():
        labels = ["peer", "direction", "topic", *(["level"] if name in _LEVEL_COUNTERS else [])]
        text = "Deprecated: kept for dashboards of the first release"
        counter = CounterMetricFamily(f"dwcp_hde_{name}", text, labels=labels)
        for values, total in series.items():
            counter.add_metric(values, round(total, 9))  # the order of adding must not lower it
        yield counter
