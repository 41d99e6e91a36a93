"""Other regions' clusters that a node reads itself: fallbacks, and sources without a node."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Any

from connectors.kafka.log import KafkaLog
from dwcp.config.region import KafkaConfig, RegionConfig
from dwcp.node.access import kafka_client
from dwcp.node.links import mirror_through_tunnels
from streams.gossip.io.kafka_fallback import FallbackSettings, KafkaFallback
from streams.mirror.mirror import Mirror
from streams.mirror.routes.direct import DirectSource
from streams.mirror.routes.fallback import copy_from_kafka


class Fallbacks:
    """The fallbacks for all peers whose Kafka is configured.

    Args:
        config: The node's configuration.
        settings: What they share.
        mirror: Copies topics from the same clusters, independently of state.
    """

    def __init__(self, config: RegionConfig, settings: FallbackSettings, mirror: Mirror) -> None:
        self._mirror = mirror if config.mirror.enabled else None
        self._settings = settings
        self._logs = {
            peer: KafkaLog(kafka_client(kafka, f"fallback.kafka.{peer}"))
            for peer, kafka in config.fallback.kafka.items()
            if peer != config.region
        }
        self._fallbacks = {p: KafkaFallback(settings, p, log) for p, log in self._logs.items()}
        self._source_logs: list[KafkaLog] = []
        self._sources: list[DirectSource] = []
        for name, source in config.mirror.sources.items():
            kafka = KafkaConfig(bootstrap=source.bootstrap, client=source.client)
            self._source_logs.append(log := KafkaLog(kafka_client(kafka, f"mirror.sources.{name}")))
            prefix = f"{config.region}." if source.reverse_prefix is None else source.reverse_prefix
            self._sources.append(DirectSource(mirror, name, log, prefix))

    def to_json(self) -> dict[str, Any]:
        """Return the state of each, as JSON values."""
        absent = {"state": "unavailable", "error": "fallback.kafka does not name its Kafka"}
        found = {peer: one.status.to_json() for peer, one in self._fallbacks.items()}
        relayed = {
            peer: {"state": "relayed", "error": "", "relay": relay}
            for peer, relay in self._settings.exchange.relays().items()
        }
        linked = sorted(self._settings.exchange.peers.linked)  # also those that joined meanwhile
        return {peer: (found | relayed).get(peer, absent) for peer in linked}

    def _is_cut_off(self, peer: str) -> bool:
        settings = self._settings
        return peer in settings.exchange.peers.linked and not settings.exchange.has_session(peer)

    @contextlib.asynccontextmanager
    async def running(self, fail: Callable[[BaseException], None]) -> AsyncIterator[None]:
        """Run them, and the exchange that chooses all routes; `fail` is told of bugs."""

        def ended(task: asyncio.Task[None]) -> None:
            if not task.cancelled() and (error := task.exception()) is not None:
                fail(error)

        tasks = [asyncio.create_task(one.run()) for one in self._fallbacks.values()]
        tasks.append(asyncio.create_task(self._settings.exchange.run()))
        if self._mirror is not None:
            tunnelling = mirror_through_tunnels(self._mirror, self._settings.exchange)
            tasks.append(asyncio.create_task(tunnelling))
            tasks += [asyncio.create_task(source.run()) for source in self._sources]
            for peer, log in self._logs.items():
                when = (self._settings.after_s, partial(self._is_cut_off, peer))
                tasks.append(asyncio.create_task(copy_from_kafka(self._mirror, peer, log, *when)))
        for task in tasks:
            task.add_done_callback(ended)
        try:
            yield
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            for log in (*self._logs.values(), *self._source_logs):
                await log.close()
