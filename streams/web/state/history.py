"""Answers for the whole region about its past. The node that is asked checks the time for all."""

import asyncio
import contextlib
import hashlib
import json
from collections.abc import AsyncGenerator, Callable, Sequence
from functools import partial
from typing import Any, Final

from aiohttp import web

from connectors.json_lines import CHUNK_BYTES
from schemas.errors import DwcpError, InvalidChangeError, NotYetError, PartitionNotHeldError
from schemas.levels import STATE_HISTORY
from schemas.past_times import past_time_ms, time_text
from streams.settings_keys import SettingPrefix
from streams.state.history.io.backlogs import LoadedAges, TableBacklogs
from streams.state.history.io.history import StateHistory
from streams.state.history.io.undoer import Undoer, UndoPlan
from streams.state.history.spans import (
    BEHIND_S_MAX,
    ServedSpan,
    behind_error,
    check_reach,
    unheard_error,
)
from streams.state.partitions.owning.manager import PartitionManager
from streams.state.queries.filters import Filter
from streams.web.api import history as api
from streams.web.server.call import Call
from streams.web.server.dispatcher import bind
from streams.web.server.forwarding import Forwarder
from streams.web.server.lines import begin_lines, end_marker, error_line, keep_alive

LOOK_S: Final = 0.25  # between looks whether the regions' next time marks have come
SAME_AGE_MS: Final = 600_000  # so long after a plan, the same age still means that plan's time

_Lines = AsyncGenerator[bytes, None]
_UndoCall = Call[api.SharesQuery, api.UndoRequest]


class HistoryRoutes:
    """The routes of one node."""

    def __init__(
        self,
        manager: PartitionManager,
        history: StateHistory,
        undoer: Undoer,
        backlogs: TableBacklogs,
        forwarder: Forwarder,
    ) -> None:
        self._manager = manager
        self._history = history
        self._undoer = undoer
        self._backlogs = backlogs
        self._forwarder = forwarder
        self._settings = manager.settings_view
        self._partition_count = manager.view.store.partition_count

    def add_to(self, app: web.Application) -> None:
        """Add the routes."""
        bind(app, api.LIST_PAST, self._list)
        bind(app, api.UNDO, self._undo)
        bind(app, api.SHOW_SPANS, self._show_spans)

    async def _show_spans(self, _: Call) -> dict[str, Any]:
        return {"spans": await self._history.spans(), "loaded_ages_s": self._backlogs.own_ages()}

    async def _list(self, call: Call[api.PastQuery]) -> web.StreamResponse:
        query = call.query
        wanted = Filter.parse(query.prefix, query.type, query.where)
        time_ms = past_time_ms("at", query.at, 0)
        if not call.is_forwarded:
            spans = await self._spans()
            time_ms = past_time_ms("at", query.at, _now_ms(spans))
            check_reach(spans, "at", query.at, time_ms)
            await self._wait(spans, partial(unheard_error, time_ms=time_ms))

        async def lines_of(number: int) -> _Lines:
            async with contextlib.aclosing(self._history.lines(number, wanted, time_ms)) as lines:
                async for line in lines:
                    yield f"{line}\n".encode()

        forwarded = call.with_query(at=time_text(time_ms))
        return await _send(call, self._of_region(forwarded, lines_of))

    async def _undo(self, call: _UndoCall) -> web.StreamResponse:
        asked = call.body
        past_time_ms("to", asked.to, 0)
        if call.is_forwarded:
            plan = _plan_at(asked, past_time_ms("planned", asked.planned or "", 0))
            return await _send(call, self._undo_in_region(call, plan))
        self._undoer.check_prefix(asked.prefix)
        spans = await self._spans()
        plan, is_resumed = await self._plan(asked, spans)
        check_reach(spans, "to", asked.to, plan.to_ms)
        if not plan.to_ms < plan.planned_ms <= _now_ms(spans):
            remedy = "give a past time that is later than `to`, such as that of a dry run"
            raise InvalidChangeError("planned", time_text(plan.planned_ms), remedy)
        await self._wait(spans, partial(behind_error, planned_ms=plan.planned_ms))
        age_s = (_now_ms(await self._ask_for_spans()) - plan.planned_ms) / 1_000
        if await self._backlogs.wait(plan.prefix, age_s):  # the last rows have yet to arrive
            spans = await self._ask_for_spans()
            await self._wait(spans, partial(behind_error, planned_ms=_now_ms(spans)))
        return await _send(call, self._lead_undo(call, plan, is_resumed=is_resumed))

    async def _plan(
        self, asked: api.UndoRequest, spans: Sequence[ServedSpan]
    ) -> tuple[UndoPlan, bool]:
        """Return the plan, and whether it is that of an interrupted undo."""
        now_ms = _now_ms(spans)
        if asked.planned is not None:
            return _plan_at(asked, past_time_ms("planned", asked.planned, now_ms)), False
        unfinished: dict[str, Any] = {}
        await self._settings.read(SettingPrefix.UNDO, unfinished.__setitem__)
        if stored := unfinished.get(_digest(asked.prefix)):
            plan = _plan_at(asked, stored["planned_ms"])
            is_in_reach = all((span["earliest_ms"] or 0) <= plan.to_ms for span in spans)
            if plan.to_ms == stored["to_ms"] and is_in_reach:
                _check_same_incident(asked, plan, now_ms)
                return plan, True
        return _plan_at(asked, now_ms), False

    async def _lead_undo(self, call: _UndoCall, plan: UndoPlan, *, is_resumed: bool) -> _Lines:
        """Keep the plan's times from before the first write until after the last."""
        key = SettingPrefix.UNDO + _digest(plan.prefix)
        if not call.is_dry_run:
            await self._settings.save({key: {"to_ms": plan.to_ms, "planned_ms": plan.planned_ms}})
        times: api.UndoTimes = {
            "to": time_text(plan.to_ms),
            "planned": time_text(plan.planned_ms),
            "is_resumed": is_resumed,
            "partition_count": self._partition_count,
        }
        yield _line(times)
        async with contextlib.aclosing(self._undo_in_region(call, plan)) as lines:
            async for line in lines:
                yield line
        if not call.is_dry_run:
            await self._settings.delete([key])

    def _undo_in_region(self, call: _UndoCall, plan: UndoPlan) -> _Lines:
        async def lines_of(number: int) -> _Lines:
            steps = self._undoer.undo(number, plan, call.writer, is_dry_run=call.is_dry_run)
            async with contextlib.aclosing(steps):
                async for entity_id, step in steps:
                    left = {"left": step.left, "needs_attention": not step.is_harmless}
                    line = {"entity": entity_id, "action": step.action}
                    yield _line(line | left if step.left else line)
            yield _line({"partition": number})

        times = {"to": time_text(plan.to_ms), "planned": time_text(plan.planned_ms)}
        return self._of_region(call, lines_of, {"prefix": plan.prefix, **times})

    async def _of_region(
        self,
        call: Call[api.SharesQuery, Any],
        lines_of: Callable[[int], _Lines],
        body: dict[str, Any] | None = None,
    ) -> _Lines:
        """Yield the lines of one partition after the other, from whichever node holds it then."""

        async def source_of(number: int) -> _Lines:
            if number in self._manager.active:
                return lines_of(number)
            (url,) = self._forwarder.plan(call, [number])
            return self._forwarder.lines(url, call, [number], body=body)

        numbers = call.query.partitions if call.is_forwarded else range(self._partition_count)
        for number in sorted(numbers):
            source = await self._forwarder.read(call, partial(source_of, number))
            async with contextlib.aclosing(source):
                async for line in source:
                    yield line

    async def _spans(self) -> list[ServedSpan]:
        await self._manager.context.require_level(STATE_HISTORY)
        return await self._forwarder.read(None, self._ask_for_spans)

    async def _ask_for_spans(self) -> list[ServedSpan]:
        answers, _ = await self._forwarder.survey(api.SHOW_SPANS)
        spans = [*await self._history.spans(), *(s for found in answers for s in found["spans"])]
        for number in set(range(self._partition_count)) - {span["partition"] for span in spans}:
            raise PartitionNotHeldError(f"partition {number} has no owner that answers: try again")
        return spans

    async def _wait(
        self, spans: list[ServedSpan], error_of: Callable[[list[ServedSpan]], DwcpError | None]
    ) -> None:
        for _ in range(int(BEHIND_S_MAX / LOOK_S)):
            if error_of(spans) is None:
                return
            await asyncio.sleep(LOOK_S)
            spans = await self._ask_for_spans()
        if error := error_of(spans):
            raise error


async def ask_loaded_ages(forwarder: Forwarder) -> list[LoadedAges]:
    """Return `TableBacklogs.own_ages` of the region's other nodes; raises `NotYetError`."""
    answers, silent = await forwarder.survey(api.SHOW_SPANS)
    if silent:
        cause = f"the node {silent[0]} does not answer"
        raise NotYetError(cause).logged_as(cause)
    return [answer["loaded_ages_s"] for answer in answers]


async def _send(call: Call[Any, Any], lines: _Lines) -> web.StreamResponse:
    """Answer with lines that may be minutes apart. The work ends when the client leaves."""
    response = await begin_lines(call)
    chunk = bytearray()
    signs_of_life = asyncio.ensure_future(keep_alive(response))
    try:
        with call.cancelled_on_hang_up():
            async with contextlib.aclosing(lines):
                async for line in lines:
                    chunk += line
                    if len(chunk) >= CHUNK_BYTES or not line.startswith(b'{"entity"'):
                        await response.write(bytes(chunk))
                        chunk.clear()
        chunk += end_marker(call)
    except DwcpError as error:
        chunk += error_line(error.reason, str(error))
    finally:
        signs_of_life.cancel()
    await response.write_eof(bytes(chunk))
    return response


def _check_same_incident(asked: api.UndoRequest, interrupted: UndoPlan, now_ms: int) -> None:
    """Refuse an age that may as well be meant from now."""
    from_now_ms = past_time_ms("to", asked.to, now_ms)
    if from_now_ms - interrupted.to_ms > SAME_AGE_MS:
        remedy = (
            f"an undo with this age was interrupted at {time_text(interrupted.planned_ms)}. To "
            f"finish it, give {time_text(interrupted.to_ms)}. To begin another, give "
            f"{time_text(from_now_ms)}"
        )
        raise InvalidChangeError("to", asked.to, remedy)


def _plan_at(asked: api.UndoRequest, planned_ms: int) -> UndoPlan:
    return UndoPlan(asked.prefix, past_time_ms("to", asked.to, planned_ms), planned_ms)


def _now_ms(spans: Sequence[ServedSpan]) -> int:
    return max(span["now_ms"] for span in spans)


def _digest(prefix: str) -> str:
    """A prefix may name a person, and no erasure would reach it in `dwcp.settings`."""
    return hashlib.sha256(prefix.encode(errors="surrogatepass")).hexdigest()[:32]


def _line(value: object) -> bytes:
    return json.dumps(value).encode() + b"\n"
