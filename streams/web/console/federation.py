"""Asks the region's other nodes, and the other regions, for what they see."""

import asyncio
import json
import time
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final
from urllib.parse import unquote, urlencode

import structlog

from schemas.errors import NodeError
from streams.web.api.console import ScopeQuery
from streams.web.api.operation import Answerer
from streams.web.server.forwarding import Forwarder

log = structlog.get_logger(__name__)

ANSWER_S: Final = 1.0
REST_S: Final = 5.0  # a node that did not answer is left alone for so long

Json = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Federation:
    """The other nodes, as far as this one can ask them over HTTP.

    Attributes:
        urls: Web address of a node of each other region.
        evicted: Returns the regions that are neither asked nor missed.
        answer_s: How long to wait for each answer.
    """

    forwarder: Forwarder
    urls: Mapping[str, str]
    evicted: Callable[[], Collection[str]] = tuple
    answer_s: float = ANSWER_S
    _resting: dict[str, float] = field(default_factory=dict, init=False)

    @property
    def regions(self) -> dict[str, str]:
        """The web addresses of the regions that should answer."""
        evicted = self.evicted()
        return {name: url for name, url in self.urls.items() if name not in evicted}

    async def nodes(self, path: str, **query: Any) -> list[Json]:
        """Return what the region's other nodes answer; who does not answer is left out."""
        return await self._ask_all(self.node_urls(), path, query | {"scope": "node"})

    def node_urls(self) -> set[str]:
        """Return the addresses of the region's other nodes, also of those without state."""
        return {node.url for node in self.forwarder.siblings(Answerer.ALL_NODES)}

    async def others(self, path: str, among: Collection[str] = (), **query: Any) -> list[Json]:
        """Return what the other regions answer, likewise; only those `among` some, if given."""
        urls = [url for region, url in self.regions.items() if not among or region in among]
        return await self._ask_all(urls, path, query | {"scope": "region"})

    async def within_scope(
        self, path: str, query: ScopeQuery, among: Collection[str] = ()
    ) -> list[Json]:
        """Pass a query on as far as its scope reaches: to `nodes`, and to `others`."""
        parameters = query.model_dump(by_alias=True, exclude_none=True)
        answers = [] if query.scope == "node" else await self.nodes(path, **parameters)
        if query.scope is None:
            answers += await self.others(path, among, **parameters)
        return answers

    async def answers(self, path: str) -> dict[str, Json | None]:
        """Return what each other region answers to a GET; None: it does not have it, or refuses.

        A region is not asked for an entity that it must not have.
        """
        entity_id = unquote(path).removeprefix("/state/")  # other paths have no key-space
        asked = [one for one in self.regions if self.forwarder.residency.may_have(one, entity_id)]
        found = await asyncio.gather(
            *(self._ask(self.regions[one], path, is_ours=False) for one in asked)
        )
        return dict(zip(asked, found, strict=True))

    async def _ask_all(
        self, urls: Iterable[str], path: str, query: Mapping[str, Any]
    ) -> list[Json]:
        now_s = time.monotonic()
        awake = [url for url in sorted(urls) if self._resting.get(url, 0.0) <= now_s]
        target = f"{path}?{urlencode(query)}"
        found = await asyncio.gather(*(self._ask(url, target) for url in awake))
        return [answer for answer in found if answer is not None]

    async def _ask(self, url: str, target: str, *, is_ours: bool = True) -> Json | None:
        try:
            async with asyncio.timeout(self.answer_s):
                status, body = await self.forwarder.ask(url + target, is_ours=is_ours)
        except (NodeError, TimeoutError) as error:
            log.info("console.unheard", url=url, error=str(error))
            self._resting[url] = time.monotonic() + REST_S
            return None
        found: Json | None = json.loads(body) if status == 200 else None  # noqa: PLR2004 - HTTP's
        return found
