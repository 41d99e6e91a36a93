"""Keeps an undo waiting until all regions have loaded their tables' inputs.

A bad record that is still in an input is no row yet. The undo would not see it, and report success.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final

from connectors.timing import now_s
from schemas.errors import DwcpError, NotYetError
from schemas.partitioning import reaches_into
from streams.links.io.queries import Json, Queries
from streams.links.query_kind import QueryKind, Reveals
from streams.state.tables.io.tables import Tables
from streams.state.tables.status import Stage

QUERY: Final = QueryKind("table-backlogs", Reveals.NOTHING_RESTRICTED)
REPLY_S: Final = 10.0
WAIT_S: Final = 10.0  # a node looks at an input every two seconds
LOOK_S: Final = 0.5

LoadedAges = Mapping[str, float | None]
"""By topic, `TableStatus.loaded_age_s` of the tables that a node has to load."""


class TableBacklogs:
    """The backlogs, as one node can find them out.

    Args:
        tables: Of this node.
        ask_siblings: Returns `own_ages` of the region's other nodes; raises `DwcpError`.
    """

    def __init__(
        self,
        tables: Tables,
        queries: Queries,
        ask_siblings: Callable[[], Awaitable[Sequence[LoadedAges]]],
    ) -> None:
        self._tables = tables
        self._queries = queries
        self._ask_siblings = ask_siblings
        self._view = tables.context.manager.view
        queries.handlers[QUERY] = self._answer

    def own_ages(self) -> LoadedAges:
        """Return this node's share."""
        loading = (Stage.STARTING, Stage.LOADING)
        return {
            status["topic"]: status["loaded_age_s"]
            for status in self._tables.status()
            if status["partitions"] and status["stage"] in loading
        }

    async def wait(self, prefix: str, age_s: float) -> bool:
        """Return once a prefix's inputs are loaded as they were so long ago, and if it has any.

        Raises:
            NotYetError: That takes more than a moment.
        """
        began_s, has_inputs = now_s(), False
        for region in sorted(self._view.regions):
            while ages_s := await self._ask(region, prefix):
                has_inputs, waited_s = True, now_s() - began_s
                behind = sorted(topic for topic in ages_s if ages_s[topic] > age_s + waited_s)
                if not behind:
                    break
                if waited_s > WAIT_S:
                    raise NotYetError(
                        f"{region} has not loaded all records of {', '.join(behind)}, so an undo "
                        "would miss bad ones. Nothing was changed: repeat it when `dwcp table "
                        f"list --region {region}` shows no lag"
                    )
                await asyncio.sleep(LOOK_S)
        return has_inputs

    async def _ask(self, region: str, prefix: str) -> dict[str, float]:
        """Return a region's ages, at their greatest. The prefix stays here."""
        asked_s = now_s()
        try:
            if region == self._view.region:
                reply = await self._answer(region, {})
            else:
                reply = await self._queries.ask(region, QUERY, {}, REPLY_S)
        except DwcpError as error:
            # A region of 0.8.0 cannot tell, which must not stop an undo of other entities.
            if not any(reaches_into(prefix, topic) for topic in self._tables.declared()):
                return {}
            raise NotYetError(
                f"{region} does not tell whether it has loaded its tables ({error}). Nothing was "
                "changed: see `dwcp status`, and finish any upgrade"
            ) from error
        ages_s: dict[str, float] = {}
        for topic, age_s in reply["loaded_ages_s"]:
            if reaches_into(prefix, topic):
                known_s = math.inf if age_s is None else age_s + now_s() - asked_s
                ages_s[topic] = max(known_s, ages_s.get(topic, 0.0))
        return ages_s

    async def _answer(self, _peer: str, _query: Json) -> Json:
        by_node = (self.own_ages(), *await self._ask_siblings())
        return {"loaded_ages_s": [[*pair] for ages_s in by_node for pair in ages_s.items()]}
