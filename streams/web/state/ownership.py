"""Keeps a node that has been replaced from answering out of its old memory.

A node that was paused, or cannot reach Kafka, does not know that its group has gone on without it.
So before a read it needs a recent heartbeat. Failing that, it asks the other nodes for a later
generation of the group, gives up the partitions that have moved, and forwards to their owners.

If nobody knows of one, the read goes on. Kafka may be away for all, and a plain read promises only
committed state.
"""

import asyncio
import json
import math
import time
from collections.abc import Callable, Mapping
from http import HTTPStatus
from typing import Final, NamedTuple

import structlog
from aiohttp import web

from connectors.retries import Retries
from connectors.timing import wait_for_event
from schemas.errors import LogError, NodeError, WriterFencedError
from streams.ownership.assignment import STATE, Owner
from streams.state.partitions.owning.manager import PartitionManager
from streams.web.api.state_regions import OWNERSHIP
from streams.web.server.call import Call
from streams.web.server.dispatcher import bind
from streams.web.server.forwarding import Forwarder, Neighbours
from transport.aio.shared_question import SharedQuestion

log = structlog.get_logger(__name__)

CONFIRMED_S: Final = 1.0  # no group may be set to expel a node sooner after its heartbeat
COORDINATOR_S: Final = 0.1  # for the heartbeat; then the other nodes are asked
SIBLING_S: Final = 0.4
SILENT_LOG_S: Final = 3.0  # an owner that reaches Kafka applies a record of its own more often


class _Generation(NamedTuple):
    number: int
    owners: Mapping[int, Owner]


class OwnershipCheck:
    """The owners of a region's partitions, as far as this node can find out."""

    def __init__(
        self, partitions: PartitionManager, neighbours: Neighbours, forwarder: Forwarder
    ) -> None:
        self._partitions = partitions
        self._neighbours = neighbours
        self._forwarder = forwarder
        self._question = SharedQuestion(self._ask)
        self._confirmed_until_s = -math.inf
        self._wants_heartbeat = asyncio.Event()
        self._is_confirmed = asyncio.Event()
        self._is_coordinator_late = False
        self._later: _Generation | None = None
        self._outdated_number: int | None = None  # our generation when we heard of `_later`

    def add_to(self, app: web.Application) -> None:
        """Answer the other nodes, and route this node's requests."""
        bind(app, OWNERSHIP, self._get)
        self._forwarder.owners = lambda: self._newest().owners
        self._forwarder.check_owners = self.check

    async def check(self) -> None:
        """Return once the owners are confirmed or corrected, or nobody can tell."""
        left_s = self._confirmed_until_s - time.monotonic()
        if left_s <= CONFIRMED_S / 2 and self._sibling_urls():
            self._wants_heartbeat.set()  # early, so that steady readers never wait for it
            if left_s <= 0:
                await self._question()

    async def send_heartbeats(self, rejoin: Callable[[], None]) -> None:
        """Ask the group whenever readers need it."""
        retries = Retries(
            "membership.unconfirmed",
            on=(LogError, WriterFencedError),  # a heartbeat opens no writer
            pause_max_s=CONFIRMED_S / 2,
            is_optional=True,  # readers ask the other nodes instead
        )
        while True:
            await self._wants_heartbeat.wait()
            sent_s = time.monotonic()
            was_replaced = self._newest() is self._later
            with retries.occasion():
                await self._partitions.confirm_membership()
                retries.clear()
                self._confirmed_until_s = sent_s + CONFIRMED_S
                self._is_coordinator_late = False
                self._is_confirmed.set()
                if was_replaced and self._newest() is self._later:
                    rejoin()  # the news was wrong: a recreated group counts generations anew
            if retries.error is not None:
                await retries.pause()
            self._wants_heartbeat.clear()

    async def watch_silence(self) -> None:
        """Also check while our log is silent: an open watch makes no further request."""
        view = self._partitions.view
        while True:
            await asyncio.sleep(SILENT_LOG_S / 2)
            ages_s = [view.staleness.age_s(number, view.region) for number in view.readable]
            if min(ages_s, default=0) > SILENT_LOG_S or self._newest() is self._later:
                await self.check()

    async def _get(self, _: Call) -> dict[str, object]:
        number, owners = self._newest()
        rows = {str(partition): owner._asdict() for partition, owner in sorted(owners.items())}
        return {"region": self._neighbours.region, "generation": number, "owners": rows}

    def _newest(self) -> _Generation:
        number = self._partitions.generation
        if self._later is not None and number == self._outdated_number:
            return self._later
        return _Generation(number, self._neighbours.owners())

    def _sibling_urls(self) -> list[str]:
        nodes = {*self._neighbours.nodes().get(STATE, ()), *self._newest().owners.values()}
        return sorted({node.url for node in nodes if self._neighbours.is_other(node)})

    async def _ask(self) -> None:
        if time.monotonic() >= self._confirmed_until_s and not self._is_coordinator_late:
            self._is_confirmed.clear()
            if not await wait_for_event(self._is_confirmed, COORDINATOR_S):
                self._is_coordinator_late = True
        if time.monotonic() >= self._confirmed_until_s:
            await asyncio.gather(*map(self._ask_sibling, self._sibling_urls()))

    async def _ask_sibling(self, url: str) -> None:
        own_number = self._partitions.generation
        try:
            async with asyncio.timeout(SIBLING_S):
                status, body = await self._forwarder.ask(f"{url}/ownership")
        except (NodeError, TimeoutError):
            return
        if status != HTTPStatus.OK:
            return
        theirs = _read_generation(body, self._neighbours.region)
        has_rejoined = own_number != self._partitions.generation
        if theirs is not None and not has_rejoined and theirs.number > self._newest().number:
            self._follow(theirs)

    def _follow(self, later: _Generation) -> None:
        self._later = later
        self._outdated_number = self._partitions.generation
        others = {p for p, owner in later.owners.items() if self._neighbours.is_other(owner)}
        if moved := self._partitions.assigned & others:
            log.info("partitions.replaced", gone=sorted(moved), generation=later.number)
            self._partitions.give_up(moved)


def _read_generation(body: bytes, region: str) -> _Generation | None:
    """Return None for the answer of something else that has taken a node's address."""
    try:
        document = json.loads(body)
        if document["region"] != region:
            return None
        owners = {int(p): Owner(row["node"], row["url"]) for p, row in document["owners"].items()}
        return _Generation(int(document["generation"]), owners)
    except (ValueError, LookupError, TypeError, AttributeError):
        return None
