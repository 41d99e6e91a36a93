"""Asks the region's other nodes, and the other regions, for what they see."""

import asyncio
import json
import re
import time
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Any, Final, NamedTuple, TypeVar
from urllib.parse import parse_qsl, unquote, urlencode

import structlog

from schemas.errors import NodeError
from streams.ownership.assignment import Owner
from streams.web.api.console import ScopeQuery
from streams.web.api.operation import Answerer
from streams.web.server.forwarding import Forwarder

log = structlog.get_logger(__name__)

NODE_S: Final = 1.0
REGION_S: Final = NODE_S + 0.5  # or one silent node would make its whole region seem silent
REST_S: Final = 5.0  # a node that did not answer is left alone for so long
_BEFORE_ID: Final = re.compile("^/(state|kv|federation/sync)/")

Json = dict[str, Any]
_Asked = TypeVar("_Asked", Owner, str)


class Gathered(NamedTuple):
    """The answers to a query, and the names of the nodes and regions that gave none."""

    answers: list[Json]
    silent: list[str]


@dataclass(frozen=True, slots=True)
class Federation:
    """The other nodes, as far as this one can ask them over HTTP.

    Attributes:
        urls: Web address of a node of each other region.
        evicted: Returns the regions that are neither asked nor missed.
        answer_s: How long to wait for another region.
    """

    forwarder: Forwarder
    urls: Mapping[str, str]
    evicted: Callable[[], Collection[str]] = tuple
    answer_s: float = REGION_S
    _resting: dict[str, float] = field(default_factory=dict, init=False)

    @property
    def regions(self) -> dict[str, str]:
        """The web addresses of the regions that should answer."""
        evicted = self.evicted()
        return {name: url for name, url in self.urls.items() if name not in evicted}

    async def nodes(self, path: str, **query: Any) -> dict[Owner, Json | None]:
        """Return what each other node of the region answers; None if it does not."""
        urls = {node: node.url for node in self.forwarder.siblings(Answerer.ALL_NODES)}
        return await self._ask_all(urls, path, query | {"scope": "node"}, NODE_S)

    async def others(self, path: str, among: Collection[str] = (), **query: Any) -> list[Json]:
        """Return the answers that other regions give; only of those `among` some, if given."""
        by_region = await self._ask_regions(path, among, query)
        return [answer for answer in by_region.values() if answer is not None]

    async def within_scope(
        self, path: str, query: ScopeQuery, among: Collection[str] = ()
    ) -> Gathered:
        """Pass a query on as far as its scope reaches: to `nodes`, and to `others`."""
        parameters = query.model_dump(by_alias=True, exclude_none=True)
        by_node = {} if query.scope == "node" else await self.nodes(path, **parameters)
        named = [(owner.node, answer) for owner, answer in by_node.items()]
        if query.scope is None:
            named += (await self._ask_regions(path, among, parameters)).items()
        answers = [answer for _, answer in named if answer is not None]
        silent = [name for name, answer in named if answer is None]
        silent += (name for answer in answers for name in answer.get("silent", ()))
        return Gathered(answers, silent)

    async def answers(self, path: str) -> dict[str, Json | None]:
        """Return what each other region answers to a GET; None: it does not have it, or refuses.

        A region is not asked for an entity that it must not have.
        """
        may_mention = self.forwarder.gate.may_mention
        ids = _named_ids(path)
        asked = [name for name in self.regions if all(may_mention(name, id_) for id_ in ids)]
        found = await asyncio.gather(
            *(self._ask(self.regions[one], path, self.answer_s, is_ours=False) for one in asked)
        )
        return dict(zip(asked, found, strict=True))

    async def _ask_regions(
        self, path: str, among: Collection[str], query: Json
    ) -> dict[str, Json | None]:
        urls = {name: url for name, url in self.regions.items() if not among or name in among}
        return await self._ask_all(urls, path, query | {"scope": "region"}, self.answer_s)

    async def _ask_all(
        self, urls: Mapping[_Asked, str], path: str, query: Json, within_s: float
    ) -> dict[_Asked, Json | None]:
        now_s = time.monotonic()
        awake = [asked for asked, url in urls.items() if self._resting.get(url, 0.0) <= now_s]
        target = f"{path}?{urlencode(query)}"
        answers = await asyncio.gather(
            *(self._ask(urls[asked], target, within_s) for asked in awake)
        )
        return dict.fromkeys(sorted(urls)) | dict(zip(awake, answers, strict=True))

    async def _ask(
        self, url: str, target: str, within_s: float, *, is_ours: bool = True
    ) -> Json | None:
        try:
            async with asyncio.timeout(within_s):
                status, body = await self.forwarder.ask(url.rstrip("/") + target, is_ours=is_ours)
            return json.loads(body) if status == HTTPStatus.OK else None
        except ValueError:  # a proxy's page, or an operation that answers no JSON
            return None
        except (NodeError, TimeoutError) as error:
            log.info("console.unheard", url=url, error=str(error))
            self._resting[url] = time.monotonic() + REST_S
            return None


def _named_ids(target: str) -> list[str]:
    """Return the parts of a request's path and query that may be an entity's id or its prefix."""
    path, _, query = target.partition("?")
    return [_BEFORE_ID.sub("", unquote(path)), *(value for _, value in parse_qsl(query))]
