"""Appends, snapshots and takeovers."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from functools import partial
from typing import Final, NamedTuple

from aiohttp import web

from schemas.errors import InvalidChangeError, NotYetError
from streams.service_logs.errors import NotOriginError
from streams.service_logs.io import appends
from streams.service_logs.io.catalog import topic_of
from streams.service_logs.io.replicas import LINKING_S
from streams.service_logs.io.service import ServiceLogs
from streams.service_logs.io.stored_log import StoredLog
from streams.service_logs.progress import Progress
from streams.service_logs.records import BATCH_BYTES_MAX
from streams.web.answers.logs import AppendDryRun, Promoted, PromoteDryRun
from streams.web.server.body import is_dry_run, read_json
from streams.web.server.bounds import BODY_S, LOG_BODY_BYTES_MAX, refused_body
from streams.web.server.fields import INTEGER_MAX, integer, known_fields
from streams.web.server.log_queues import outside_queue
from streams.web.server.paging import whole_number
from streams.web.service_logs import requests
from streams.web.service_logs.requests import WAIT_S, Wait
from streams.web.service_logs.retries import again_if_deleted, until_reachable

_FIELDS: Final = (
    "entries",
    "regions",
    "wait",
    "wait_s",
    "leader_term",
    "previous_term",
    "previous_index",
    "failover",
    "epoch",
)
_TOO_LARGE: Final = (
    f"the entries are too large: append at most {appends.PLAIN_BYTES_MAX:,} bytes at once, "
    f'or {BATCH_BYTES_MAX:,} with "failover": true'
)


class _Written(NamedTuple):
    """All that is kept of a write while it waits for its targets."""

    stored: StoredLog
    goal: Progress
    wait: Wait
    result: Mapping[str, object]


class LogWrites:
    """The handlers."""

    def __init__(self, logs: ServiceLogs) -> None:
        self._logs = logs
        self._catalog = logs.catalog

    async def append(self, request: web.Request) -> web.Response:
        """Store entries here, then wait for as many target regions as asked."""
        topic_of(request.match_info["log"])
        outcome = await self._read_and_append(request)
        return await self._confirmed(*outcome) if isinstance(outcome, _Written) else outcome

    async def _read_and_append(self, request: web.Request) -> _Written | web.Response:
        """A request keeps its body, so a clone reads it and is dropped before the wait."""
        clone = request.clone(client_max_size=LOG_BODY_BYTES_MAX)
        if refusal := await refused_body(clone, _TOO_LARGE):
            return refusal
        name = request.match_info["log"]
        return await again_if_deleted(self._catalog, name, partial(self._append, name, clone))

    async def _append(self, name: str, request: web.Request) -> _Written | web.Response:
        origin = self._logs.origin
        body = known_fields("body", await read_json(request), _FIELDS)
        opts_in = requests.flag("failover", body.get("failover", False))
        batch = requests.batch_of(name, body)
        epoch = None if body.get("epoch") is None else integer("epoch", body["epoch"])
        regions = await origin.choose(name, requests.regions_of(body))
        wait = requests.wait_of(body.get("wait", "none"), body.get("wait_s", WAIT_S), regions)
        if batch and "previous_index" in batch and not opts_in:
            await origin.open_with_failover(name, "previous_index")
        if is_dry_run(request):
            planned = await origin.check(name, regions, opts_in=opts_in)
            appends.check_epoch(planned.number, epoch)
            return web.json_response(AppendDryRun(log=name, regions=regions, dry_run=True))
        open_log = partial(origin.open, name, regions, opts_in=opts_in)
        stored = await until_reachable(
            open_log, min(wait.seconds, LINKING_S) if wait.required else 0
        )
        await appends.check_stored_epoch(stored, epoch)
        if batch is None:
            await stored.refresh()
        appended = await appends.append(stored, batch) if batch else 0
        goal = Progress.of(stored.history, batch["entries"][-1]["index"] if batch else None)
        result = {**self._catalog.summary(stored), "appended": appended}
        await self._catalog.settings.add_targets(name, regions)
        return _Written(stored, goal, wait, result)

    async def snapshot(self, request: web.Request) -> web.Response:
        """Store the body as the log's snapshot, trim if asked, and wait as an append does."""
        name = request.match_info["log"]
        parameters = ("index", "term", "wait", "wait_s", "trim", "epoch", "sha256")
        query = known_fields("query", dict(request.query), (*parameters, "discard_stranded"))
        for field in ("index", "term"):
            if field not in query:
                raise InvalidChangeError(field, None, "give that of the snapshot's last entry")
        index = integer("index", whole_number(request, "index", 0, INTEGER_MAX), least=1)
        term = whole_number(request, "term", 0, INTEGER_MAX)
        trims = requests.flag_in_query(request, "trim")
        discards_stranded = requests.flag_in_query(request, "discard_stranded")
        if discards_stranded and not trims:
            raise InvalidChangeError("discard_stranded", "true", "add trim=true")
        sha256 = requests.stated_sha256(request)
        requests.check_whole_body(request)
        appends.check_snapshot_size(request.content_length or 0)
        stored = await self._logs.origin.open_with_failover(name, "a snapshot")
        if "epoch" in query:
            await appends.check_stored_epoch(stored, whole_number(request, "epoch", 0, INTEGER_MAX))
        has_targets = self._catalog.settings.targets(name)
        regions = await self._logs.origin.choose(name, None if has_targets else [])
        wait_s = requests.wait_s_in_query(request, WAIT_S)
        wait = requests.wait_of(query.get("wait", "none"), wait_s, regions)
        await appends.store_snapshot(stored, index, term, _body(request), sha256)
        trim_error = await appends.write_checkpoint(
            stored, index, sha256, trims=trims, discards_stranded=discards_stranded
        )
        result = {**self._catalog.summary(stored), "appended": 0, "trim_error": trim_error}
        return await self._confirmed(stored, Progress.of(stored.history, index), wait, result)

    async def promote(self, request: web.Request) -> web.Response:
        """Make this region the log's origin."""
        name = request.match_info["log"]
        given = await read_json(request) if await request.read() else {}
        body = known_fields("body", given, ("force", "discard_empty_snapshot"))
        chosen = {field for field, value in body.items() if requests.flag(field, value)}
        epoch, copy, unreachable, _ = await self._logs.takeover.promote(
            name,
            is_forced="force" in chosen,
            is_dry_run=is_dry_run(request),
            discards_slip="discard_empty_snapshot" in chosen,
        )
        if is_dry_run(request):
            plan = PromoteDryRun(
                log=name,
                epoch=epoch.number,
                last_index=copy.last_index,
                taken_from=copy.region,
                unreachable=dict(unreachable),
                dry_run=True,
            )
            return web.json_response(plan)
        summary = self._catalog.summary(await self._catalog.find(name, self._catalog.region))
        return web.json_response(
            Promoted(**summary, taken_from=copy.region, unreachable=dict(unreachable))
        )

    async def _confirmed(
        self, stored: StoredLog, goal: Progress, wait: Wait, result: Mapping[str, object]
    ) -> web.Response:
        pending = dict.fromkeys(wait.regions, "not waited for")
        if wait.required:
            pending = dict.fromkeys(wait.regions, "this node has stopped waiting")
            try:
                async with outside_queue():
                    pending = await self._logs.replicas.wait(stored, goal, *wait)
            except NotOriginError as error:  # `held_by` tells clients that it was stored
                return requests.failure(409, error, {**result, "held_by": [], "pending": pending})
        held_by = [region for region in wait.regions if region not in pending]
        answer = {**result, "held_by": held_by, "pending": pending}
        if len(held_by) >= wait.required:
            return web.json_response(answer)
        causes = "; ".join(f"{region}: {cause}" for region, cause in pending.items())
        text = f"stored here, but confirmed by only {len(held_by)} of {wait.required} regions"
        return requests.failure(503, NotYetError(f"{text} ({causes})"), answer)


async def _body(request: web.Request) -> AsyncIterator[bytes]:
    """Yield a body as it arrives. One that was cut off raises, and never becomes a snapshot."""
    while True:
        try:
            async with asyncio.timeout(BODY_S):
                data = await request.content.readany()
        except TimeoutError:
            raise web.HTTPRequestTimeout from None
        except (web.RequestPayloadError, ConnectionError) as error:
            raise InvalidChangeError("body", "", f"send all of it ({error})") from error
        if not data:
            return
        yield data
