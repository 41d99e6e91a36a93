"""The metrics of the images and guests that a node sends."""

from collections.abc import Iterator

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from streams.move.status import ACTIVE, NodeMoves


def move_metrics(moves: NodeMoves | None) -> Iterator[Metric]:
    """Yield the metrics of the status's `moves`."""
    if moves is None:
        return
    active = GaugeMetricFamily("dwcp_moves", "Moves that are under way", labels=["state"])
    for state in ACTIVE:
        active.add_metric([state], sum(move["state"] == state for move in moves["active"]))
    ended = CounterMetricFamily("dwcp_moves_ended", "Moves that have ended", labels=["state"])
    for ended_state, count in moves["ended"].items():
        ended.add_metric([ended_state], count)
    sent = CounterMetricFamily("dwcp_move_sent_bytes", "Bytes that moves sent", labels=["peer"])
    for peer, sent_bytes in moves["sent_bytes"].items():
        sent.add_metric([peer], sent_bytes)
    yield from (active, ended, sent)
    left_bytes = sum(max(move["size_bytes"] - move["done_bytes"], 0) for move in moves["active"])
    text = "Bytes that moves have yet to copy, before any savings"
    yield GaugeMetricFamily("dwcp_move_remaining_bytes", text, left_bytes)
