"""What the web server counts. Plain numbers cost a request less than Prometheus's own types."""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator, Mapping
from itertools import accumulate
from typing import Final

from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)

from streams.web.metric_families import counter, gauge

_BUCKETS_S: Final = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 30.0)


class OperationCounts:
    """The answers of one operation since the node started."""

    def __init__(self) -> None:
        self.by_status: defaultdict[int, int] = defaultdict(int)
        self.by_bucket = [0] * (len(_BUCKETS_S) + 1)
        self.total_s = 0.0

    def add(self, status: int, duration_s: float | None) -> None:
        """Count an answer. It has no duration if its client chose how long it took."""
        self.by_status[status] += 1
        if duration_s is not None:
            self.by_bucket[bisect_left(_BUCKETS_S, duration_s)] += 1
            self.total_s += duration_s


def operation_metrics(operations: Mapping[str, OperationCounts]) -> Iterator[Metric]:
    """Yield the rate, errors and latency of the operations that have been called."""
    requests = CounterMetricFamily(
        "dwcp_http_requests",
        "HTTP requests that have ended, by route or `other`. A forwarded one counts at both nodes. "
        "The status 499 means that the client left before its answer",
        labels=["operation", "status"],
    )
    durations = HistogramMetricFamily(
        "dwcp_http_request_duration_seconds",
        "Time until an answer begins, including the wait for its turn. It leaves out watches, "
        "and waits for a key, a lock or a service log",
        labels=["operation"],
    )
    bounds = [*map(str, _BUCKETS_S), "+Inf"]
    for name, counts in sorted(operations.items()):
        for status, count in sorted(counts.by_status.items()):
            requests.add_metric([name, str(status)], count)
        if any(counts.by_bucket):
            buckets = list(zip(bounds, accumulate(counts.by_bucket), strict=True))
            durations.add_metric([name], buckets, counts.total_s)
    yield requests
    yield durations


def connection_metrics(
    *, admitted: int, waiting: int, admitted_max: int, full: int, crowded_out: int
) -> Iterator[Metric]:
    """Yield how many connections are open, allowed and refused."""
    text = "Open connections: `admitted`, or `waiting` to be authenticated or for room"
    states = (("admitted", admitted), ("waiting", waiting))
    yield gauge("dwcp_http_connections", text, ["state"], states)
    text = "Limit of admitted connections"
    yield GaugeMetricFamily("dwcp_http_connections_max", text, admitted_max)
    text = (
        "Connections that found no room: `full` got `TooManyConnections`, and `crowded_out` were "
        "closed because too many were waiting"
    )
    reasons = (("full", full), ("crowded_out", crowded_out))
    yield counter("dwcp_http_connections_refused", text, ["reason"], reasons)
