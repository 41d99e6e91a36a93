"""The metrics of consensus groups: how full each is."""

from collections.abc import Iterator, Sequence

from prometheus_client.core import GaugeMetricFamily, Metric

from streams.consensus.usage import GroupUsage


def consensus_metrics(groups: Sequence[GroupUsage]) -> Iterator[Metric]:
    """Yield the metrics of the status's `consensus_usage`."""
    text = "Characters of all keys and values of a consensus group"
    used = GaugeMetricFamily("dwcp_consensus_used_chars", text, labels=["group"])
    text = "Characters above which a consensus group refuses writes and locks"
    limit = GaugeMetricFamily("dwcp_consensus_limit_chars", text, labels=["group"])
    keys = GaugeMetricFamily("dwcp_consensus_keys", "Keys of a consensus group", labels=["group"])
    for usage in groups:
        used.add_metric([usage["group"]], usage["used_chars"])
        limit.add_metric([usage["group"]], usage["limit_chars"])
        keys.add_metric([usage["group"]], usage["keys"])
    yield from (used, limit, keys)
