"""The module that carries out erasures, and searches for what remains of their subjects."""

import asyncio
import json
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from http import HTTPStatus

from connectors.supervisor import supervised
from dwcp.node.module import Module, Node, Server
from dwcp.node.modules.services import ServicesModule
from dwcp.node.modules.state import StateModule
from schemas.errors import NodeError
from streams.clear_text.io.search import RemainsSearch
from streams.consensus.io.region_keys import RegionKeys
from streams.erasure.entries import Offsets
from streams.erasure.io.encryption_keys import HAS_MASTER_KEY
from streams.erasure.io.eraser import Eraser, Stores
from streams.erasure.io.ledger import Ledger
from streams.erasure.io.regions import Regions
from streams.erasure.io.segments import SegmentCloser
from streams.mirror.mirror import Mirror
from streams.monitoring.problems import Problem
from streams.ownership.assignment import Member
from streams.security.encryption_keys import SEGMENT_HOURS
from streams.state.gossip.exchange import Exchange
from streams.web import keys, remains
from streams.web.api.node import STATUS
from streams.web.api.operation import Answerer
from streams.web.console.recorder import vector_of
from streams.web.server.forwarding import KNOWN_S, Forwarder
from streams.worker.app import members


class ErasureModule(Module):
    """It has no switch: a region has to confirm an erasure whichever modules are on.

    So it takes the `mirror` even while that is off, whose rules name the topics to search.

    Each of `writers` returns once it can append no old data of an erased subject to a partition.
    """

    def __init__(  # noqa: PLR0913, PLR0917 - one for each kind of store
        self,
        node: Node,
        state: StateModule,
        exchange: Exchange,
        services: ServicesModule,
        region_keys: RegionKeys,
        mirror: Mirror,
        writers: Sequence[Callable[[int], Awaitable[None]]],
        ledger: Ledger,
    ) -> None:
        self.ledger = ledger
        self._writers = writers
        self._node = node
        self._state = state
        self._exchange = exchange
        self._services = services
        self._region_keys = region_keys
        self._mirror = mirror
        self._eraser: Eraser | None = None

    async def load(self) -> None:
        """Learn the requests before another region's record can arrive."""
        await self._node.settings.load()

    def routes(self, server: Server) -> None:
        """See `Module`."""
        node, state, exchange = self._node, self._state, self._exchange
        config, queries = node.config, self._services.queries
        regions = Regions(node.membership, exchange.router)
        stores = Stores(
            config.node_name,
            state.partitions,
            state.encryption,
            self._region_keys.agents,
            partial(members, server.app),
            state.producer.end_chains,
            partial(self._applied, server.forwarder),
            self._settle_writers,
        )
        keep_s = (config.state.retention_hours + SEGMENT_HOURS) * 3_600
        self._eraser = eraser = Eraser(self.ledger, regions, stores, queries, keep_s)
        exchange.announcers.append(eraser.wake)
        server.app.task(supervised(eraser.run))
        server.app.task(supervised(SegmentCloser(node.settings, regions, queries).run))
        keys.add_routes(server.web, state.encryption, node.log, eraser)
        search = RemainsSearch(
            config.region, node.log, self._mirror, queries, encryption=state.encryption
        )
        others = partial(self._others, regions)
        remains.add_routes(server.web, search.search, others, eraser)

    def announce(self, member: Member) -> Member:
        """See `Module`."""
        if self._state.encryption is None:
            return member
        return member._replace(roles=member.roles | {HAS_MASTER_KEY})

    def problems(self) -> Iterator[Problem]:
        """See `Module`."""
        return self._eraser.problems() if self._eraser else iter(())

    async def _settle_writers(self, partition: int) -> None:
        for settle in self._writers:
            await settle(partition)

    def _others(self, regions: Regions) -> list[str]:
        return sorted(regions.counted() - {regions.own})

    async def _applied(self, forwarder: Forwarder) -> Offsets:
        siblings = forwarder.siblings(Answerer.STATE_NODES)
        vectors = await asyncio.gather(*(_applied_at(forwarder, node.url) for node in siblings))
        applied = self._state.view.store.digest().vector
        for vector in vectors:
            for origin, offsets in vector.items():
                applied[origin] = {**offsets, **applied.get(origin, {})}
        return applied


async def _applied_at(forwarder: Forwarder, url: str) -> Offsets:
    """Return a node's version vector; empty if it does not tell."""
    try:
        async with asyncio.timeout(KNOWN_S):
            status, body = await forwarder.ask(url + STATUS.path)
        return vector_of(json.loads(body)) if status == HTTPStatus.OK else {}
    except (NodeError, TimeoutError, ValueError):
        return {}
