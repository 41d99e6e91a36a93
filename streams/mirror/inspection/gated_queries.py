"""Asks the gate about the topics that a query names, before its handler sees it."""

from collections.abc import Callable

from schemas.errors import ResidencyError
from streams.links.io.queries import Json, Queries
from streams.links.query_kind import Reveals
from streams.mirror.rules.topic_gate import Use
from streams.security.io.lease import Lease


class GatedQueries(Queries):
    """The queries of a mirror, which may ask about the topics of its cluster.

    If `secret` must not go to the asking region, a query for `{"topic": "secret"}` is refused. One
    for `{"topics": ["orders", "secret"]}` reaches its handler with `orders` alone.

    Args:
        gate: See `TopicGate.refusal`.
    """

    def __init__(self, lease: Lease, gate: Callable[[str, str, Use], str]) -> None:
        super().__init__(lease)
        self._gate = gate

    def refusal(self, topic: str, peer: str) -> str:
        """Return why a region may learn nothing about one of our topics; empty if it may."""
        return self._gate(topic, peer, Use.SUMMARY)

    def _permitted_part(self, reveals: Reveals, peer: str, query: Json) -> Json:
        """The handler gets each name as the very text that the gate has judged."""
        if reveals is Reveals.TOPICS:
            topics = map(str, query["topics"])
            return query | {"topics": [topic for topic in topics if not self.refusal(topic, peer)]}
        if reveals is Reveals.TOPIC:
            return query | {"topic": self._checked(query["topic"], peer, Use.SUMMARY)}
        topic, *offsets = query["range"]
        topic = self._checked(topic, peer, Use.SUMMARY)
        if reveals is Reveals.RECORDS:
            self._checked(topic, peer, Use.RECORDS)
        return query | {"range": [topic, *offsets]}

    def _checked(self, topic: object, peer: str, use: Use) -> str:
        if refusal := self._gate(str(topic), peer, use):
            raise ResidencyError(refusal)
        return str(topic)
