"""Handlers of shared tables; see docs/tables.md."""

import heapq
from collections.abc import Iterable, Iterator
from typing import Any, cast

from aiohttp import web

from schemas.errors import InvalidChangeError, NotYetError, TableError
from streams.monitoring.problems import name_partitions
from streams.state.merged.topic import MergedTopic
from streams.state.tables.declarations import Table, check_topic
from streams.state.tables.io.declaring import Declaring
from streams.state.tables.io.tables import Tables
from streams.state.tables.overview import joined_tables
from streams.topics import MERGED
from streams.web.api import tables as api
from streams.web.api.fields import Query
from streams.web.server.call import Call
from streams.web.server.dispatcher import bind
from streams.web.server.forwarding import KNOWN_S, Forwarder
from streams.web.server.reasons import NOT_FOUND
from streams.web.server.statuses import AnsweredError


def add_routes(
    app: web.Application, tables: Tables, merged: MergedTopic, forwarder: Forwarder
) -> None:
    """Add the routes."""
    handlers = _Handlers(tables, merged, forwarder)
    bind(app, api.LIST_TABLES, handlers.show)
    bind(app, api.ADD_TABLE, handlers.add)
    bind(app, api.REMOVE_TABLE, handlers.remove)
    bind(app, api.LIST_LEFT_OUT, handlers.show_left_out)


async def left_out_of_merged(merged: MergedTopic, forwarder: Forwarder) -> api.LeftOutRows:
    """Ask the region's nodes which entities they cannot publish in `dwcp.merged`."""
    return await _of_region(forwarder, MERGED, _merged_rows(merged), api.LEFT_OUT_MAX)


def _merged_rows(merged: MergedTopic) -> Iterator[api.LeftOutRow]:
    for entity_id, entity_type, why in merged.left_out():
        row = api.LeftOutRow(entity=entity_id, reason=why)
        if entity_type is not None:
            row["type"] = entity_type
        yield row


async def _of_region(
    forwarder: Forwarder, topic: str, own: Iterable[api.LeftOutRow], limit: int
) -> api.LeftOutRows:
    rows = _first(own, limit)
    query = {"topic": topic, "limit": limit}
    others, silent = await forwarder.survey(api.LIST_LEFT_OUT, query, within_s=KNOWN_S)
    rows += (row for other in others for row in other["rows"])
    return {"rows": _first(rows, limit), "silent": silent}


def _first(rows: Iterable[api.LeftOutRow], limit: int) -> list[api.LeftOutRow]:
    return heapq.nsmallest(limit, rows, key=lambda row: row["entity"])


class _Handlers:
    def __init__(self, tables: Tables, merged: MergedTopic, forwarder: Forwarder) -> None:
        self._merged = merged
        self._tables = tables
        self._forwarder = forwarder
        self._region = tables.context.region
        self._declaring = Declaring(tables, self._ask_owners)

    @property
    def _partition_count(self) -> int:
        return self._tables.context.manager.view.store.partition_count

    async def show(self, call: Call[api.TablesQuery]) -> api.RegionTables | dict[str, Any]:
        if call.is_forwarded:
            topic = call.query.candidate
            return {"shares": self._tables.status()} if topic is None else await self._judge(topic)
        others, silent = await self._forwarder.survey(api.LIST_TABLES, within_s=KNOWN_S)
        shares = [*self._tables.status(), *(one for other in others for one in other["shares"])]
        rows = joined_tables(shares, self._partition_count)
        return api.RegionTables(region=self._region, tables=rows, silent=silent)

    async def add(self, call: Call[Query, api.NewTable]) -> api.TableAdded:
        options = call.body.model_dump(exclude_unset=True) | {"read_only": call.body.read_only}
        table, previous, has_input, warnings = await self._declaring.add(
            checked_topic(call.body.topic), options, is_dry_run=call.is_dry_run
        )
        answer: api.TableAdded = {
            "region": self._region,
            "topic": table.topic,
            "output": table.output,
            **_options(table),  # type: ignore[typeddict-item]
            "has_input": has_input,
            "previous": None if previous is None else _options(previous),
            "warnings": warnings,
        }
        if "old_rows" in options:
            answer["old_rows"] = call.body.old_rows
        if call.is_dry_run:
            answer["is_dry_run"] = True
        return answer

    async def remove(self, call: Call[Query, api.NamedTable]) -> api.TableRemoved:
        topic = checked_topic(call.body.topic)
        answer: api.TableRemoved = {
            "region": self._region,
            "topic": topic,
            "output": Table(topic).output,
            "removed": await self._declaring.remove(topic, is_dry_run=call.is_dry_run),
        }
        if call.is_dry_run:
            answer["is_dry_run"] = True
        return answer

    async def show_left_out(self, call: Call[api.LeftOutQuery]) -> api.LeftOutRows:
        topic, limit = call.query.topic, call.query.limit
        if topic == MERGED:
            own = _merged_rows(self._merged)
        elif topic in self._tables.declared():
            own = (
                api.LeftOutRow(entity=row, reason=why) for row, why in self._tables.left_out(topic)
            )
        else:
            raise AnsweredError(*NOT_FOUND, f"{topic!r:.100} is no table: see GET /tables")
        if call.is_forwarded:
            return {"rows": _first(own, limit), "silent": []}
        return await _of_region(self._forwarder, topic, own, limit)

    async def _judge(self, topic: str) -> dict[str, Any]:
        return {"verdicts": [*(await self._tables.admission.preview(topic)).items()]}

    async def _ask_owners(self, topic: str) -> str:
        others, _ = await self._forwarder.survey(api.LIST_TABLES, {"candidate": topic})
        answers = [await self._judge(topic), *others]
        verdicts = dict(pair for answer in answers for pair in answer["verdicts"])
        refusal: str = next(filter(None, verdicts.values()), "")
        if not refusal and (unknown := set(range(self._partition_count)) - verdicts.keys()):
            raise NotYetError(f"no node has checked state {name_partitions(unknown)}: try again")
        return refusal


def checked_topic(topic: str) -> str:
    """Return a request's topic; raises `InvalidChangeError` unless it can be a table."""
    try:
        check_topic(topic)
    except TableError as error:
        raise InvalidChangeError("topic", topic, str(error).partition(": ")[2]) from error
    return topic


def _options(table: Table) -> api.TableOptions:
    return cast("api.TableOptions", table.to_setting())
