"""The node's status as Prometheus metrics, read when somebody asks."""

from collections.abc import Callable, Iterable, Iterator
from typing import Any

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from schemas.errors import DwcpError, EventError, ProtocolError
from streams.monitoring.health import OK, STATES
from streams.monitoring.problems import ProblemRow
from streams.web.consensus_metrics import consensus_metrics
from streams.web.deprecated import deprecated_metrics
from streams.web.mirror.metrics import drill_metrics, group_metrics, mirror_metrics
from streams.web.move_metrics import move_metrics
from streams.web.service_log_metrics import service_log_metrics
from streams.web.state.merged_metrics import merged_metrics

_LINK_COUNTERS = {
    "units": "Units sent",
    "raw_bytes": "Bytes of units before encoding",
    "encoded_bytes": "Bytes of units after encoding",
    "wire_bytes": "Bytes written to sockets, before TLS",
    "payload_wire_bytes": "Bytes written to sockets for state, topics and baselines",
    "copied_bytes": "Bytes of mirrored batches, as their producers compressed them",
    "sessions": "Sessions opened",
    "rewinds": "Units that the peer could not decode and requested again",
    "cuts": "Sessions that broke",
    "probes": "Probes of the capacity",
    "probe_bytes": "Bytes that probes sent, before TLS",
}
_LINK_ESTIMATES = {
    "capacity_bytes_s": ("capacity_bytes_per_second", "Estimated capacity"),
    "capacity_is_lower_bound": ("capacity_is_lower_bound", "1 if the link may carry far more"),
    "capacity_age_s": ("capacity_age_seconds", "Age of the evidence for the estimated capacity"),
    "utilisation": ("utilisation_ratio", "Share of the estimated capacity in use"),
}
_FLOW_COUNTERS = {
    "key_units": "Units that refer to nothing before them",
    "baseline_units": "Units that begin with a baseline",
    "nacks": "Epochs refused",
}
_ENCODING_COUNTERS = {
    "units": "units",
    "raw_bytes": "raw_bytes",
    "encoded_bytes": "encoded_bytes",
    "cpu_s": "cpu_seconds",
}


class StatusCollector(Collector):
    """Turns `/status` into metrics; the hot path counts nothing twice.

    Args:
        status: Returns the node's status as JSON values.
    """

    def __init__(self, status: Callable[[], dict[str, Any]]) -> None:
        self._status = status

    def collect(self) -> Iterator[Metric]:
        """Yield all metrics."""
        status = self._status()
        yield GaugeMetricFamily(
            "dwcp_entities", "Entities, excluding deleted ones", status["entities"]
        )
        yield GaugeMetricFamily(
            "dwcp_uptime_seconds", "Time since the node started", status["uptime_s"]
        )
        zeros = _expected_labels(status)
        for name, help_text, label, values in (
            ("changes_folded", "Changes handled", "origin", status["changes_folded"]),
            ("duplicates", "Duplicate records ignored", "origin", status["duplicates"]),
            ("deadletters", "Dead letters written", "reason", status["deadletters"]),
            (
                "contradictions",
                ("Times that a peer had the same version vector but different state"),
                "peer",
                status["contradictions"],
            ),
            (
                "refused_requests",
                "HTTP requests refused as unauthorised",
                "reason",
                status["refused_requests"],
            ),
            ("refused_connections", "Turned away", "reason", status["refused_connections"]),
        ):
            counter = CounterMetricFamily(f"dwcp_{name}", help_text, labels=[label])
            for key, value in (dict.fromkeys(zeros.get(name, ()), 0) | values).items():
                counter.add_metric([key], value)
            yield counter
        tls = status["encryption"]["tls"]
        if tls is not None:
            yield GaugeMetricFamily(
                "dwcp_certificate_expires_seconds",
                "Time until this node's certificate expires",
                tls["expires_in_s"],
            )
        ownership = status["ownership"]
        yield GaugeMetricFamily(
            "dwcp_partitions_held", "Partitions this node holds", len(ownership["holds"])
        )
        trouble = GaugeMetricFamily(
            "dwcp_partition_trouble",
            "1 for each stopped state partition",
            labels=["partition", "reason"],
        )
        for partition, found in ownership["troubles"].items():
            trouble.add_metric([partition, found["reason"]], 1)
        yield trouble
        lag = GaugeMetricFamily(
            "dwcp_lag_offsets",
            "State records not applied here that a peer has, or an open transaction hides",
            labels=["origin"],
        )
        for origin, offsets in status["lag"].items():
            lag.add_metric([origin], offsets)
        yield lag
        stale = GaugeMetricFamily(
            "dwcp_staleness_seconds",
            "Upper bound on the age of a region's state on this node",
            labels=["origin"],
        )
        for origin, seconds in status["staleness_s"].items():
            stale.add_metric([origin], seconds)
        yield stale
        if "open_transactions" in status:
            yield from _open_transactions(ownership["holds"], status["open_transactions"])
        if "memory" in status:
            yield from _memory(status["memory"])
        yield from _visible(status["visible_ms"])
        yield from _verdict(status["health"], status["problems"])
        yield from _modules(status["modules"])
        yield from _links(status["links_out"])
        yield from _received(status["links_in"])
        yield from mirror_metrics(status["region"], status["copies"])
        yield from group_metrics(status.get("group_sync", ()))
        yield from drill_metrics(status.get("drills", ()))
        if in_force := (status.get("merge_rules") or {}).get("in_force"):
            text = "Lowest merge rules that this node's partitions follow"
            yield GaugeMetricFamily("dwcp_merge_rules", text, in_force)
        yield from merged_metrics(status.get("merged_topic"))
        yield from service_log_metrics(status.get("service_logs", ()))
        yield from consensus_metrics(status.get("consensus_usage", ()))
        yield from move_metrics(status.get("moves"))
        yield from _flows(status)
        yield from deprecated_metrics(status)
        yield from _clear_text(status.get("clear_text", {}))
        yield from _baselines(status["baselines"])

    def describe(self) -> Iterator[Metric]:
        """Yield nothing: names are known only from a live node."""
        return iter(())


def _open_transactions(held: Iterable[int], rows: Iterable[dict[str, Any]]) -> Iterator[Metric]:
    text = "How long an open transaction has held back a state partition; no series if unknown"
    gauge = GaugeMetricFamily("dwcp_open_transaction_seconds", text, labels=["partition"])
    ages_s = dict.fromkeys(held, 0.0) | {row["partition"]: row.get("age_s") for row in rows}
    for partition, age_s in ages_s.items():
        if age_s is not None:
            gauge.add_metric([str(partition)], age_s)
    yield gauge


def _memory(memory: dict[str, Any]) -> Iterator[Metric]:
    text = "Memory of the node, as its budget counts it"
    yield GaugeMetricFamily("dwcp_memory_used_bytes", text, memory["used_bytes"])
    text = "The budget or limit that the node is nearest to; no series without one"
    yield GaugeMetricFamily("dwcp_memory_budget_bytes", text, memory["budget_bytes"])


def _clear_text(key_spaces: dict[str, Any]) -> Iterator[Metric]:
    for family, name in ((CounterMetricFamily, "changes"), (GaugeMetricFamily, "entities")):
        help_text = f"Unencrypted {name} in an encrypted key-space"
        metric = family(f"dwcp_clear_text_{name}", help_text, labels=["key_space"])
        for key_space, counts in key_spaces.items():
            metric.add_metric([key_space], counts[name])
        yield metric


def _expected_labels(status: dict[str, Any]) -> dict[str, Iterable[str]]:
    """Name the series that start at 0: `increase()` misses the event that creates a series."""
    return {
        "deadletters": _reasons(EventError),
        "contradictions": [link["peer"] for link in status["links_out"]],
        "refused_requests": ("Unauthorized", "Forbidden", "TooManyRequests", "Login"),
        "refused_connections": _reasons(ProtocolError),
    }


def _reasons(base: type[DwcpError]) -> Iterator[str]:
    for error in base.__subclasses__():
        yield error.__name__.removesuffix("Error")
        yield from _reasons(error)


def _visible(visible: dict[str, Any]) -> Iterator[Metric]:
    gauge = GaugeMetricFamily(
        "dwcp_visible_milliseconds",
        "Time from produce in another region until visible here",
        labels=["quantile"],
    )
    gauge.add_metric(["0.5"], visible["p50"])
    gauge.add_metric(["0.99"], visible["p99"])
    yield gauge


def _verdict(health: str, problems: Iterable[ProblemRow]) -> Iterator[Metric]:
    yield GaugeMetricFamily("dwcp_healthy", "1 if `dwcp status --check` passes", health == OK)
    text = "1 for each kind of problem that `dwcp status` shows"
    gauge = GaugeMetricFamily("dwcp_problem", text, labels=["module", "kind", "severity"])
    for values in sorted({(row["module"], row["kind"], row["severity"]) for row in problems}):
        gauge.add_metric(values, 1)
    yield gauge


def _modules(modules: dict[str, dict[str, str]]) -> Iterator[Metric]:
    text = "0 ok, 1 degraded, 2 failed; none: off"
    gauge = GaugeMetricFamily("dwcp_module_health", text, labels=["module"])
    for module, found in modules.items():
        if found["health"] in STATES:
            gauge.add_metric([module], STATES.index(found["health"]))
    yield gauge


def _received(links: list[dict[str, Any]]) -> Iterator[Metric]:
    text = "Bytes that came from a peer, after TLS"
    counter = CounterMetricFamily("dwcp_link_received_bytes", text, labels=["peer"])
    for values, count in _summed(([link["peer"]], link["wire_bytes"]) for link in links):
        counter.add_metric(values, count)
    yield counter


def _links(links: list[dict[str, Any]]) -> Iterator[Metric]:
    labels = ["peer", "address"]
    links = [  # learned nodes may share a balancer's address
        link | {"address": f"{link['node']}/{link['node_id']}"} if link.get("is_learned") else link
        for link in links
    ]
    up = GaugeMetricFamily("dwcp_link_up", "1 while the link is up", labels=labels)
    rtt = GaugeMetricFamily("dwcp_link_rtt_milliseconds", "Round trip", labels=labels)
    rate = GaugeMetricFamily(
        "dwcp_link_rate_bytes", "Peak bytes per second in the last minute", labels=labels
    )
    text = "Share of the last minute in which the link was saturated"
    limited = GaugeMetricFamily("dwcp_link_limited_ratio", text, labels=labels)
    text = "Share of the last minute's bytes that TCP retransmitted"
    repeated = GaugeMetricFamily("dwcp_link_repeated_ratio", text, labels=labels)
    for link in links:
        rate.add_metric([link[label] for label in labels], link["rate_bytes_s"])
        limited.add_metric([link[label] for label in labels], link["limited_share"])
        repeated.add_metric([link[label] for label in labels], link["repeated_share"])
        up.add_metric([link[label] for label in labels], link["state"] in ("up", "path"))
        if link["rtt_ms"] is not None:
            rtt.add_metric([link[label] for label in labels], link["rtt_ms"])
    yield up
    yield rtt
    yield rate
    yield limited
    yield repeated
    for key, (name, text) in _LINK_ESTIMATES.items():
        gauge = GaugeMetricFamily(f"dwcp_link_{name}", text, labels=labels)
        for link in links:
            if link.get(key) is not None:
                gauge.add_metric([link[label] for label in labels], link[key])
        yield gauge
    for name, text in _LINK_COUNTERS.items():
        counter = CounterMetricFamily(f"dwcp_link_{name}", text, labels=labels)
        for link in links:
            counter.add_metric([link[label] for label in labels], link[name])
        yield counter


def _flows(status: dict[str, Any]) -> Iterator[Metric]:
    """Count what HDE did, by peer, direction and topic; bytes by encoding, too."""
    labels = ["peer", "direction", "topic"]
    outgoing = [*status["links_out"], *status.get("former_links", ())]
    flows = [
        ([link["peer"], direction, topic], flow)
        for direction, links in (("out", outgoing), ("in", status["links_in"]))
        for link in links
        for topic, flow in link["flows"].items()
    ]
    for name, text in _FLOW_COUNTERS.items():
        counter = CounterMetricFamily(f"dwcp_hde_{name}", text, labels=labels)
        for values, count in _summed((values, flow[name]) for values, flow in flows):
            counter.add_metric(values, count)
        yield counter
    for name, unit in _ENCODING_COUNTERS.items():
        text = f"{unit} by encoding"
        names = [*labels, "encoding"]
        counter = CounterMetricFamily(f"dwcp_hde_encoding_{unit}", text, labels=names)
        by_encoding = (
            ([*values, encoding], one[name])
            for values, flow in flows
            for encoding, one in flow["encodings"].items()
        )
        for values, count in _summed(by_encoding):
            counter.add_metric(values, count)
        yield counter


def _baselines(baselines: dict[str, Any]) -> Iterator[Metric]:
    held = GaugeMetricFamily("dwcp_hde_held_bytes", "Baselines held", labels=["region"])
    sizes = (([one["region"]], one["bytes"]) for one in baselines["held"])
    for values, count in _summed(sizes):
        held.add_metric(values, count)
    yield held
    yield CounterMetricFamily("dwcp_baselines_made", "Baselines made here", baselines["made"])


def _summed(counts: Iterable[tuple[list[str], float]]) -> Iterator[tuple[list[str], float]]:
    """Add up what has the same labels: a peer may have several nodes and addresses."""
    sums: dict[tuple[str, ...], float] = {}
    for values, count in counts:
        sums[tuple(values)] = sums.get(tuple(values), 0) + count
    # Rounded, or seconds that are added in another order would look like a counter's reset.
    return ((list(values), round(count, 9)) for values, count in sums.items())
