"""The peers' clusters, which a node reads itself while their links are down.

Such reading has no compression or priorities, and the peer cannot enforce residency on it. The
reader obeys its own rules, and those of the peer that it knows. It syncs no ACLs, so a new topic
with `--follow-acls` waits for the link.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Iterator
from functools import partial
from typing import Any, Final

from connectors.kafka.log import KafkaLog
from connectors.regions import check_owner, region_of
from connectors.retries import Retries
from connectors.supervisor import Work, running
from dwcp.config.region import RegionConfig
from dwcp.node.access import kafka_client
from dwcp.node.links import mirror_through_tunnels
from schemas.errors import LogUnavailableError
from streams.mirror.mirror import Mirror
from streams.mirror.routes.fallback import copy_from_kafka
from streams.monitoring.problems import Problem, ProblemKind, Severity, link_with
from streams.state.gossip.exchange import Exchange
from streams.state.gossip.receiving.kafka_fallback import KafkaFallback
from streams.topics import STATE

TRY_S: Final = 300.0  # between trials of a fallback that works
RETRY_S: Final = 30.0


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
        self._membership = exchange.membership
        self._after_s = after_s = config.fallback.after_s
        self._has_state = config.state.enabled
        self._clients = {
            peer: kafka_client(kafka, f"fallback.kafka.{peer}")
            for peer, kafka in config.fallback.kafka.items()
            if peer != config.region
        }
        self._logs = {peer: KafkaLog(client) for peer, client in self._clients.items()}
        self._doubts = dict.fromkeys(self._clients, "it has not answered yet")
        self._fallbacks = {
            p: KafkaFallback(exchange, after_s, p, log) for p, log in self._logs.items()
        }

    def to_json(self) -> dict[str, Any]:
        """Return the state of each, as JSON values."""
        absent = {"state": "unavailable", "error": "fallback.kafka does not name its Kafka"}
        found = {
            peer: fallback.status.to_json() | {"is_verified": peer not in self._doubts}
            for peer, fallback in self._fallbacks.items()
        }
        relayed = {
            peer: {"state": "relayed", "error": "", "relay": relay}
            for peer, relay in self._exchange.router.relays().items()
        }
        linked = sorted(self._membership.peers.linked)  # also those that joined meanwhile
        return {peer: (found | relayed).get(peer, absent) for peer in linked}

    def problems(self, severity: Severity) -> Iterator[Problem]:
        """Name the fallbacks that are needed, with `severity`, and warn of doubtful ones."""
        relays = self._exchange.router.relays()
        for peer in sorted(self._membership.peers.linked):
            status = self._fallbacks[peer].status if peer in self._fallbacks else None
            link = (link_with(peer),)
            problem = partial(Problem, "links", needs=link, breaks=link)
            if peer in relays:
                cause = f"no link from {peer}: {relays[peer]} forwards its state"
                yield problem(ProblemKind.FALLBACK_IN_USE, severity, cause)
            elif status and status.state == "copying":
                cause = f"no link from {peer}: its Kafka is read directly"
                yield problem(ProblemKind.FALLBACK_IN_USE, severity, cause)
                if status.error:
                    cause = f"{peer}: {status.error}"
                    yield Problem("links", ProblemKind.FALLBACK_FAILED, severity, cause)
            elif status and status.state == "failed":
                cause = f"no link from {peer}, and its Kafka cannot be read: {status.error}"
                yield problem(ProblemKind.FALLBACK_FAILED, severity, cause)
            elif doubt := self._doubts.get(peer):
                cause = f"the fallback to the Kafka of {peer} is not known to work: {doubt}"
                yield Problem(
                    "links", ProblemKind.FALLBACK_UNTRIED, Severity.WARNING, cause, needs=link
                )

    async def _keep_trying(self, peer: str) -> None:
        """Find a wrong address or login before the link fails."""
        retries = Retries("fallback.unverified", on=Exception, has_own_status=True, peer=peer)
        while True:
            if peer in self._membership.peers.linked:
                with retries.attempt():
                    await self._try(peer)
                    self._doubts.pop(peer, None)
                if retries.trouble:
                    self._doubts[peer] = retries.trouble
            await asyncio.sleep(RETRY_S if peer in self._doubts else TRY_S)

    async def _try(self, peer: str) -> None:
        """Use new connections, because open ones outlive their login or a moved name."""
        async with KafkaLog(self._clients[peer]) as log:
            check_owner(peer, await region_of(log))
            if log.identity.own is not None:
                self._logs[peer].identity.adopt(log.identity.own)
            if self._has_state and not await log.may_read(STATE):
                raise LogUnavailableError(f"its login lacks READ on {STATE}")

    def _is_cut_off(self, peer: str) -> bool:
        return peer in self._membership.peers.linked and not self._membership.has_session(peer)

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Run them, and the exchange that chooses all routes."""
        exchange, mirror = self._exchange, self._mirror
        jobs: list[Work] = [*(fallback.run for fallback in self._fallbacks.values()), exchange.run]
        jobs += [partial(self._keep_trying, peer) for peer in self._clients]
        if mirror is not None:
            jobs.append(partial(mirror_through_tunnels, mirror, self._membership))
            for peer, log in self._logs.items():
                when = (self._after_s, partial(self._is_cut_off, peer))
                jobs.append(partial(copy_from_kafka, mirror, peer, log, *when))
        try:
            async with running(jobs):
                yield
        finally:
            for log in self._logs.values():
                await log.close()
