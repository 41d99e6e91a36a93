"""HTTP routes of the consensus logs that services replicate; see docs/state/service-logs.md."""

import asyncio
import base64
from typing import Any, Final

from aiohttp import web

from schemas.errors import InvalidChangeError
from schemas.registry import Record
from streams.service_logs.errors import AppendRefusedError
from streams.service_logs.index import check_batch
from streams.service_logs.io.catalog import LogNotFoundError
from streams.service_logs.io.replicator import Replicator
from streams.web.answers.logs import AppendDryRun, LogName, LogReplica, Logs
from streams.web.server.access import json_error
from streams.web.server.body import is_dry_run, read_json
from streams.web.server.fields import INTEGER_MAX, base64_bytes, integer, known_fields, seconds
from streams.web.server.paging import whole_number

WAIT_S: Final = 10.0
WAIT_S_MAX: Final = 50.0
WAITING_MAX: Final = 16  # a cut link must not use up the server's room for writes
PAGE_ENTRIES: Final = 1_000
PAGE_ENTRIES_MAX: Final = 10_000
_FIELDS: Final = ("entries", "regions", "wait", "wait_s", "leader_term", "previous_term")


class ServiceLogRoutes:
    """The handlers."""

    def __init__(self, replicator: Replicator) -> None:
        self._replicator = replicator
        self._catalog = replicator.catalog
        self._waiting = asyncio.Semaphore(WAITING_MAX)

    def add_to(self, app: web.Application) -> None:
        """Add the routes."""
        app.router.add_get("/logs", self.list_logs)
        app.router.add_get("/logs/{log:[^/]+}", self.read)
        app.router.add_post("/logs/{log:[^/]+}", self.append)
        app.router.add_get("/logs/{log:[^/]+}/regions", self.compare)

    async def list_logs(self, _: web.Request) -> web.Response:
        """Answer with the logs that this region holds."""
        keys = sorted(await self._catalog.logs())
        return web.json_response(Logs(logs=[LogName(origin=key[0], log=key[1]) for key in keys]))

    async def read(self, request: web.Request) -> web.Response:
        """Answer with entries from an index on."""
        name = request.match_info["log"]
        known_fields("query", dict(request.query), ("from", "limit", "origin"))
        from_index = whole_number(request, "from", 0, INTEGER_MAX)
        limit = whole_number(request, "limit", PAGE_ENTRIES, PAGE_ENTRIES_MAX)
        try:
            origin, stored = await self._catalog.find(name, request.query.get("origin", ""))
        except LogNotFoundError as error:
            return json_error(404, "NotFound", str(error))
        page = await stored.read(from_index, limit)
        for entry in page["entries"]:
            entry["data"] = base64.b64encode(entry["data"]).decode()
        return web.json_response({"log": name, "origin": origin, **page})

    async def append(self, request: web.Request) -> web.Response:
        """Store entries here, then wait for as many target regions as asked."""
        name = request.match_info["log"]
        body = known_fields("body", await read_json(request), _FIELDS)
        batch = _batch(name, body)
        regions = await self._replicator.choose(name, _regions(body))
        count = _required(body.get("wait", "none"), regions)
        wait_s = seconds("wait_s", body.get("wait_s", WAIT_S), WAIT_S_MAX)
        if is_dry_run(request):
            return web.json_response(AppendDryRun(log=name, regions=regions, dry_run=True))
        stored = await self._catalog.create(name)
        try:
            appended = await stored.append(batch)
        except AppendRefusedError as error:
            return _failure(409, error.reason, str(error), stored.to_json())
        last = batch["entries"][-1]["index"]
        entry = last, stored.index.checksum(last)
        result = {"log": name, "origin": self._catalog.region, **stored.to_json()}
        await self._replicator.add_targets(name, regions)
        pending = dict.fromkeys(regions, "not waited for")
        if count and self._waiting.locked():
            pending = dict.fromkeys(regions, f"{WAITING_MAX} appends are waiting already")
        elif count:
            async with self._waiting:
                pending = await self._replicator.wait(name, entry, regions, count, wait_s)
        held_by = [region for region in regions if region not in pending]
        result |= {"appended": appended, "held_by": held_by, "pending": pending}
        if len(held_by) >= count:
            return web.json_response(result)
        causes = "; ".join(f"{region}: {cause}" for region, cause in pending.items())
        text = f"stored here, but confirmed by only {len(held_by)} of {count} regions ({causes})"
        return _failure(503, "NotYet", text, result)

    async def compare(self, request: web.Request) -> web.Response:
        """Answer with what each target holds of a log of this region."""
        name = request.match_info["log"]
        try:
            origin, stored = await self._catalog.find(name, self._catalog.region)
        except LogNotFoundError:
            return json_error(404, "NotFound", f"{name!r} is not written here: ask its origin")
        await stored.refresh()
        summary, last = stored.to_json(), stored.index.last_index
        checksum = stored.index.checksum(last)
        targets = await self._replicator.targets(name)
        replies = await asyncio.gather(*(self._replicator.ask(name, to, last) for to in targets))
        regions: dict[str, LogReplica] = {
            region: {
                "last_index": reply["last_index"],
                "holds_all": None if reply["last_index"] is None else reply["checksum"] == checksum,
                "reason": reply["reason"],
            }
            for region, reply in zip(targets, replies, strict=True)
        }
        return web.json_response({"log": name, "origin": origin, **summary, "regions": regions})


def _batch(name: str, body: dict[str, Any]) -> Record:
    given, previous_term = body.get("entries"), body.get("previous_term")
    if not isinstance(given, list) or not given:
        raise InvalidChangeError("entries", given, 'give a list of {"term", "index", "data"}')
    entries = [_entry(f"entries[{number}]", entry) for number, entry in enumerate(given)]
    batch = {
        "log": name,
        "leader_term": integer("leader_term", body.get("leader_term", entries[-1]["term"])),
        "previous_term": None if previous_term is None else integer("previous_term", previous_term),
        "entries": entries,
    }
    check_batch(batch)
    return batch


def _entry(field: str, value: Any) -> Record:
    entry = known_fields(field, value, ("term", "index", "data"))
    data = entry.get("data")  # Go writes an empty slice as null
    return {
        "term": integer(f"{field}.term", entry.get("term")),
        "index": integer(f"{field}.index", entry.get("index")),
        "data": b"" if data is None else base64_bytes(f"{field}.data", data),
    }


def _regions(body: dict[str, Any]) -> list[str] | None:
    regions = body.get("regions")
    if regions is not None and not isinstance(regions, list):
        raise InvalidChangeError("regions", regions, "give a list of names")
    return regions


def _required(wait: Any, regions: list[str]) -> int:
    counts = {"none": 0, "one": 1, "majority": len(regions) // 2 + 1, "all": len(regions)}
    if not isinstance(wait, str) or wait not in counts:
        raise InvalidChangeError("wait", wait, f"choose one of {', '.join(counts)}")
    if wait != "none" and not regions:
        raise InvalidChangeError("wait", wait, "name at least one other region")
    return counts[wait]


def _failure(status: int, reason: str, text: str, fields: dict[str, Any]) -> web.Response:
    return web.json_response(fields | {"error": {"reason": reason, "message": text}}, status=status)
