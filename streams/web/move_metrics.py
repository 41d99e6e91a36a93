"""The metrics of the images and guests that a node sends."""

from collections.abc import Iterator

from prometheus_client.core import GaugeMetricFamily, Metric

from streams.move.status import ACTIVE, NodeMoves
from streams.web.metric_families import counter, gauge


def move_metrics(moves: NodeMoves | None) -> Iterator[Metric]:
    """Yield the metrics of the status's `moves`."""
    if moves is None:
        return
    active = ((state, sum(move["state"] == state for move in moves["active"])) for state in ACTIVE)
    yield gauge("dwcp_moves", "Moves that are under way", ["state"], active)
    yield counter("dwcp_moves_ended", "Moves that have ended", ["state"], moves["ended"].items())
    sent = moves["sent_bytes"].items()
    yield counter("dwcp_move_sent_bytes", "Bytes that moves sent", ["peer"], sent)
    left_bytes = sum(max(move["size_bytes"] - move["done_bytes"], 0) for move in moves["active"])
    text = "Bytes that moves have yet to copy, before any savings"
    yield GaugeMetricFamily("dwcp_move_remaining_bytes", text, left_bytes)
