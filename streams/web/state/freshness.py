"""What a reader demands of an answer, and waiting until the region can meet that.

========================  =====================================================================
parameter                 meaning
========================  =====================================================================
``token``                 of an answer before: this one shows at least that; may come repeatedly
``max_staleness_s``       how old the answer may be
``on_stale``              when it is not there yet: ``wait`` for 5 s and then fail (default),
                          ``forward`` to a region that has it, ``serve`` all the same, or ``fail``
========================  =====================================================================
"""

import asyncio
import json
import math
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Final

from aiohttp import web
from multidict import MultiMapping

from schemas.errors import InvalidChangeError, NodeError, NotYetError, PartitionNotHeldError
from schemas.tokens import Positions, join_all, read_token
from streams.state.crdt.partition import PartitionState
from streams.state.partitions.view import StateView
from streams.web.server.body import is_dry_run
from streams.web.server.forwarding import FORWARDED, PARTITIONS, Forwarder

WAIT_S: Final = 5.0
_LOOK_S: Final = 0.5
_POLICIES: Final = ("wait", "forward", "serve", "fail")


@dataclass(frozen=True, slots=True)
class Demands:
    """What a reader asks of an answer.

    Attributes:
        positions: What it has to show, of all partitions.
        staleness_s: How old it may be.
        on_stale: What to do when it is not there yet.
    """

    positions: Positions
    staleness_s: float
    on_stale: str

    @classmethod
    def of(cls, query: MultiMapping[str], partition_count: int) -> "Demands":
        """Read a query.

        Raises:
            InvalidChangeError: It names what is not there.
        """
        positions = read_tokens(query.getall("token", ()), partition_count)
        on_stale = query.get("on_stale", "wait")
        if on_stale not in _POLICIES:
            raise InvalidChangeError("on_stale", on_stale, f"write one of {', '.join(_POLICIES)}")
        return cls(positions, least_number(query, "max_staleness_s", math.inf), on_stale)

    @property
    def are_binding(self) -> bool:
        """Whether an answer could fail them."""
        is_asked = any(self.positions.values()) or self.staleness_s < math.inf
        return is_asked and self.on_stale != "serve"


class Freshness:
    """Holds answers back until they meet their demands.

    Args:
        view: The entity store.
        forwarder: Knows the region's other nodes.
    """

    def __init__(self, view: StateView, forwarder: Forwarder) -> None:
        self._view = view
        self._forwarder = forwarder

    def state(self, partition: int) -> PartitionState:
        """Return a partition that was held here a moment ago; raises PartitionNotHeldError."""
        state = self._view.readable.get(partition)
        if state is None:
            raise PartitionNotHeldError(f"partition {partition} moved meanwhile: ask again")
        return state

    async def meet(
        self, partitions: Collection[int], demands: Demands, *, may_forward: bool = False
    ) -> str | None:
        """Wait until partitions of this node meet demands, or name the region to forward to.

        Raises:
            NotYetError: They do not in time.
        """
        if not demands.are_binding:
            return None
        if may_forward and demands.on_stale == "forward":
            lacking = {self._lacking(partition, demands) for partition in partitions}
            if ahead := sorted(filter(None, lacking - {self._view.region})):
                return ahead[0]
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + (0.0 if demands.on_stale == "fail" else WAIT_S)
        for partition in partitions:
            await self._wait(partition, demands, deadline_s - loop.time())
        return None

    async def meet_in_region(
        self,
        request: web.Request,
        here: Collection[int],
        elsewhere: Mapping[str, list[int]],
        *,
        may_forward: bool,
    ) -> str | None:
        """As `meet`, with the partitions that other nodes hold, by their addresses."""
        demands = Demands.of(request.query, self._view.store.partition_count)
        if not demands.are_binding:
            return None
        is_for_list = FORWARDED in request.headers and not is_dry_run(request)  # it has begun
        if demands.on_stale == "forward" and (is_for_list or not may_forward):
            demands = replace(demands, on_stale="wait")
        answers = await asyncio.gather(
            self.meet(here, demands, may_forward=True),
            *(self._meet_at(url, request, theirs, demands) for url, theirs in elsewhere.items()),
            return_exceptions=True,
        )
        if ahead := [answer for answer in answers if isinstance(answer, str)]:
            return ahead[0]
        for answer in answers:
            if isinstance(answer, BaseException):
                raise answer
        return None

    async def keep_bound(self, partitions: Collection[int], demands: Demands) -> None:
        """Raise NotYetError once partitions of this node fail a staleness bound, if any."""
        while demands.are_binding and demands.staleness_s < math.inf:
            await asyncio.sleep(_LOOK_S)
            await self.meet(partitions, demands)

    async def _meet_at(
        self, url: str, request: web.Request, partitions: list[int], demands: Demands
    ) -> str | None:
        """Ask for a dry run of the list. An older node lists, and the prefix keeps that short."""
        query = {
            PARTITIONS: ",".join(map(str, partitions)),
            "on_stale": demands.on_stale,
            "dry_run": "true",
            "prefix": "\0",
            "limit": "1",  # release 0.4.0 refuses a large one
        }
        target = request.rel_url.update_query(query).raw_query_string
        try:
            status, body = await self._forwarder.ask(f"{url}/state?{target}")
        except NodeError as error:
            raise PartitionNotHeldError(f"partition {partitions[0]}: {error}") from error
        answer = json.loads(body.partition(b"\n")[0] or b"{}")
        if "error" in answer:
            kind = NotYetError if answer["error"]["reason"] == "NotYet" else PartitionNotHeldError
            raise kind(answer["error"]["message"])
        if "ahead" not in answer:
            raise NotYetError(
                f"{url} cannot keep a token or bound for lists and watches (HTTP {status}): "
                "upgrade it, or use on_stale=serve"
            )
        ahead: str | None = answer["ahead"]
        return ahead

    async def _wait(self, partition: int, demands: Demands, wait_s: float) -> None:
        progress = self._view.progress
        if not await progress.until(lambda: self._lacking(partition, demands) is None, wait_s):
            origin = self._lacking(partition, demands)
            text = (
                f"changes from {origin} have not all arrived: retry, "
                "or use on_stale=forward or on_stale=serve"
            )
            raise NotYetError(progress.explain(text, origin, partition))

    def _lacking(self, partition: int, demands: Demands) -> str | None:
        """Name a region whose writes are lacking for what is demanded."""
        behind = self.state(partition).lacking(demands.positions.get(partition, {}), (), 0)
        if behind or demands.staleness_s == math.inf:
            return behind
        age_s = self._view.staleness.age_s
        regions = sorted(self._view.regions)
        return next((r for r in regions if age_s(partition, r) > demands.staleness_s), None)


def read_tokens(tokens: Iterable[object], partition_count: int) -> Positions:
    """Join tokens.

    Raises:
        InvalidChangeError: One is none, or is of another federation.
    """
    positions: Positions = {}
    for token in tokens:
        found = read_token(token) if isinstance(token, str) else None
        if found is None or not all(0 <= partition < partition_count for partition in found):
            remedy = "pass the token of an earlier read or write in this federation, unchanged"
            raise InvalidChangeError("token", token, remedy)
        positions = join_all(positions, found)
    return positions


def least_number(query: MultiMapping[str], name: str, default: float) -> float:
    """Return the least value of a parameter, which must be 0 or more."""
    numbers = []
    for given in query.getall(name, ()):
        try:
            numbers.append(float(given))
        except ValueError:
            numbers.append(-1.0)
        if not 0 <= numbers[-1] < math.inf:
            raise InvalidChangeError(name, given, "write a number, 0 or more")
    return min(numbers, default=default)
