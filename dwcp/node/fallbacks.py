"""The peers' clusters, which a node reads itself while their links are down."""

import contextlib
from collections.abc import AsyncIterator
from functools import partial
from typing import Any

from connectors.kafka.log import KafkaLog
from connectors.supervisor import Work, running
from dwcp.config.region import RegionConfig
from dwcp.node.access import kafka_client
from dwcp.node.links import mirror_through_tunnels
from streams.mirror.mirror import Mirror
from streams.mirror.routes.fallback import copy_from_kafka
from streams.state.gossip.exchange import Exchange
from streams.state.gossip.receiving.kafka_fallback import KafkaFallback


class Fallbacks:
    """The fallbacks for all peers whose Kafka is configured.

    Args:
        config: The node's configuration.
        exchange: Chooses the routes of state.
        mirror: Copies topics from the same clusters, independently of state.
    """

    def __init__(self, config: RegionConfig, exchange: Exchange, mirror: Mirror | None) -> None:
        self._mirror = mirror
        self._exchange = exchange
        self._after_s = after_s = config.fallback.after_s
        self._logs = {
            peer: KafkaLog(kafka_client(kafka, f"fallback.kafka.{peer}"))
            for peer, kafka in config.fallback.kafka.items()
            if peer != config.region
        }
        self._fallbacks = {
            p: KafkaFallback(exchange, after_s, p, log) for p, log in self._logs.items()
        }

    def to_json(self) -> dict[str, Any]:
        """Return the state of each, as JSON values."""
        absent = {"state": "unavailable", "error": "fallback.kafka does not name its Kafka"}
        found = {peer: one.status.to_json() for peer, one in self._fallbacks.items()}
        relayed = {
            peer: {"state": "relayed", "error": "", "relay": relay}
            for peer, relay in self._exchange.relays().items()
        }
        linked = sorted(self._exchange.peers.linked)  # also those that joined meanwhile
        return {peer: (found | relayed).get(peer, absent) for peer in linked}

    def _is_cut_off(self, peer: str) -> bool:
        return peer in self._exchange.peers.linked and not self._exchange.has_session(peer)

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Run them, and the exchange that chooses all routes."""
        exchange, mirror = self._exchange, self._mirror
        jobs: list[Work] = [*(fallback.run for fallback in self._fallbacks.values()), exchange.run]
        if mirror is not None:
            jobs.append(partial(mirror_through_tunnels, mirror, exchange))
            for peer, log in self._logs.items():
                when = (self._after_s, partial(self._is_cut_off, peer))
                jobs.append(partial(copy_from_kafka, mirror, peer, log, *when))
        try:
            async with running(jobs):
                yield
        finally:
            for log in self._logs.values():
                await log.close()
