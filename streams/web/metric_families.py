"""Builds Prometheus metrics that have labels."""

from collections.abc import Iterable, Sequence
from functools import partial
from typing import Any, Final

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

Samples = Iterable[tuple[Any, ...]]
"""Each has the values of its labels, and then its own. If that is None, there is no series."""
_Kind = type[CounterMetricFamily | GaugeMetricFamily]


def _family(kind: _Kind, name: str, text: str, labels: Sequence[str], samples: Samples) -> Metric:
    family = kind(name, text, labels=labels)
    for *label_values, value in samples:
        if value is not None:
            family.add_metric([*map(str, label_values)], value)
    return family


counter: Final = partial(_family, CounterMetricFamily)
gauge: Final = partial(_family, GaugeMetricFamily)
