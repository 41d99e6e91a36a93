"""The calls that read entities from a node."""
# ruff: noqa: A002 - `type` is the field's name

import contextlib
import json
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection, Mapping
from dataclasses import replace
from typing import Any, Final
from urllib.parse import urlencode

from ._nodes import Backoff, Json, Nodes, Request, is_transient, segment
from ._tables import Confirmation, LiveTable, Table
from ._values import DwcpError, Entity, OnStale, Progress, invalid

_log = logging.getLogger("dwcp_client")

_PAGE_S: Final = 30.0  # a field without an index is scanned
_RESUME_S: Final = 6.0  # a balancer may choose the silent node again, and needs time to notice
_HOLDS_BYTES_MAX: Final = 6_000  # proxies take 8 kB of headers


class Reads:
    """A part of `Client`."""

    _nodes: Nodes
    _follower_nodes: Nodes

    async def get(
        self,
        entity: str,
        *,
        token: str | None = None,
        max_staleness_s: float | None = None,
        on_stale: OnStale = "wait",
        versions: int = 0,
        with_absence: bool = False,
    ) -> Entity | None:
        """Read an entity from the region's own copy, which may be behind.

        Args:
            entity: Its id.
            token: The consistency token of a write or read, in any region. The answer includes all
                that it covers.
            max_staleness_s: How old the answer may be, in seconds.
            on_stale: What the node does if it cannot meet these two: wait up to 5 s, fail at once,
                forward the read to another region, or serve what it has.
            versions: How many of the last writes to return as well, at most 5.
            with_absence: Return a deleted or expired entity too, with `absence` and no document.

        Returns:
            The entity, or None if it was never written, is deleted or has expired. A missing entity
            raises nothing.

        Raises:
            DwcpError: `NotYet`: `token` or `max_staleness_s` is not met, as during a cut.
        """
        query = {"token": token, "max_staleness_s": max_staleness_s, "on_stale": on_stale}
        query["versions"] = versions or None
        params = {name: str(value) for name, value in query.items() if value is not None}
        try:
            found = await self._nodes.ask(Request(f"/state/{segment(entity)}", params=params))
        except DwcpError as error:
            if error.reason != "NotFound":
                raise
            if not with_absence or "absence" not in error.details:
                return None
            found = error.details | {"document": None, "type": ""}
        return Entity(
            entity,
            found["document"],
            found["type"],
            found["staleness_s"],
            found["token"],
            found.get("versions", ()),
            etag=found.get("etag", ""),
            content_etag=found.get("content_etag") or found.get("etag", ""),
            ttl_s=found.get("ttl_s"),
            expires_at_ms=found.get("expires_at_ms"),
            absence=found.get("absence", ""),
        )

    async def entities(self, prefix: str = "") -> AsyncIterator[Entity]:
        """Yield all entities whose id begins with `prefix`, in one request and in any order."""
        request = Request("/state", params={"prefix": prefix})
        async with contextlib.aclosing(self._nodes.lines(request)) as lines:
            async for line in lines:
                yield _entity(line)

    async def query(  # noqa: PLR0913 - the parameters of the request
        self,
        prefix: str = "",
        *,
        type: str | None = None,
        where: Mapping[str, Any] | None = None,
        after: str = "",
        page_size: int = 1_000,
        token: str | None = None,
        max_staleness_s: float | None = None,
        on_stale: OnStale = "wait",
    ) -> AsyncIterator[Entity]:
        """Yield the entities that match all filters, in the order of their ids.

        A page is fetched when the loop needs it, so the result is not a snapshot. The entities have
        no `token` and no `etag`: `get` gives those.

        Args:
            prefix: What their ids begin with.
            type: Their type; None: any.
            where: The values that fields must equal, by JSON Pointer: `{"/host": "h3"}`.
            after: Begin after this id.
            page_size: Entities per request. It does not limit the result.
            token: As in `get`.
            max_staleness_s: As in `get`.
            on_stale: As in `get`.

        Raises:
            DwcpError: As `get`. `InvalidChange`: a filter is malformed.

        Example:
            vms = [vm async for vm in dwcp.query(type="vm", where={"/host": "h3"})]
        """
        params = filter_params(prefix, type, where) | {"limit": page_size, "token": token}
        params |= {"max_staleness_s": max_staleness_s, "on_stale": on_stale}
        while True:
            request = Request("/state", params=params | {"after": after}, answer_s=_PAGE_S)
            page = await self._nodes.page(request)
            for line in page:
                yield _entity(line)
            if len(page) < page_size:
                return
            after = page[-1]["entity"]

    async def watch(
        self,
        prefix: str = "",
        *,
        type: str | None = None,
        where: Mapping[str, Any] | None = None,
        start: str | None = None,
        on_progress: Callable[[Progress], object] | None = None,
    ) -> AsyncIterator[Entity]:
        """Yield entities as they change, until the caller stops. A deleted one has no document.

        A watch that breaks raises an error. Watch again from the last `position`, at any node of
        the region, or let `follow` do that for you.

        Args:
            prefix: As in `query`.
            type: As in `query`.
            where: As in `query`. An entity that stops matching comes without a document, and so
                may one that never matched.
            start: `"start"` for all entities first, `"now"`, or the `position` of an earlier watch
                of this filter. Entities then have a `version` and a `position`. It reads
                `dwcp.merged`. With None, the watch begins now and cannot be resumed.
            on_progress: With `start`, called at once and about every 15 s. Keep its position too:
                that of the last entity expires if no other follows for long.

        Raises:
            DwcpError: `PositionExpired`: discard what you hold, and watch from `"start"`.

        Example:
            async for vm in dwcp.watch("vm-", start="start"):
                print(vm.entity, vm.document, vm.position)
        """
        request = Request("/watch", params=filter_params(prefix, type, where))
        async with contextlib.aclosing(self._watch(request, start)) as events:
            async for event in events:
                if isinstance(event, Entity):
                    yield event
                elif isinstance(event, Progress) and on_progress is not None:
                    on_progress(event)

    async def follow(
        self,
        prefix: str = "",
        *,
        type: str | None = None,
        where: Mapping[str, Any] | None = None,
        keep_unheard: bool = False,
    ) -> AsyncIterator[LiveTable]:
        """Keep the result of a query up to date. It reads the topic `dwcp.merged`.

        A broken watch is resumed, at another node if there is one. Nothing is yielded meanwhile, so
        ask the result's `is_current` before you act on it.

        Args:
            prefix: As in `query`.
            type: As in `query`.
            where: As in `query`.
            keep_unheard: Keep an entity that a silent region may have renewed. It has its last
                document, and the `absence` "unheard".

        Yields:
            The whole result, once it has caught up with the region and after each later change. It
            is always the same mapping.

        Raises:
            DwcpError: The query is refused, or no node has served it for `retry_s`.

        Example:
            async for hosts in dwcp.follow(type="host"):
                print(sorted(hosts), hosts.is_current)
        """
        params, table = filter_params(prefix, type, where), Table(keep_unheard=keep_unheard)
        request = Request("/watch", params=params, has_confirmations=True)
        prompt_request = replace(request, is_idempotent=True, is_urgent=True, answer_s=_RESUME_S)
        backoff, is_silent = Backoff(self._nodes.retry_s), False
        while True:
            failure = DwcpError("Unreachable", "the node has ended the watch")
            has_begun = has_advanced = False
            headers = _holds_header(table.view)
            events = self._watch(
                replace(prompt_request if is_silent else request, headers=headers), table.position
            )
            try:
                async with contextlib.aclosing(events):
                    async for event in events:
                        if isinstance(event, Confirmation):
                            table.currency.confirm(event)
                            continue
                        # The first progress line comes before the node has read anything.
                        has_advanced |= has_begun or isinstance(event, Entity) or event.caught_up
                        has_begun = True
                        if table.apply(event):
                            yield table.view
            except DwcpError as error:
                if error.reason == "PositionExpired":
                    table.clear()
                elif not is_transient(error, is_write=False):
                    raise
                failure = error
            finally:
                has_confirmed = table.currency.is_confirmed
                table.disconnect()
            is_silent = has_confirmed and isinstance(failure.__cause__, TimeoutError)
            if has_advanced:
                backoff = Backoff(self._nodes.retry_s)
            if not await backoff.wait():
                raise failure

    async def _watch(
        self, request: Request, start: str | None
    ) -> AsyncGenerator[Entity | Progress | Confirmation, None]:
        request = replace(request, params={**request.params, "from": start})
        trouble = ""
        async with contextlib.aclosing(self._follower_nodes.lines(request)) as lines:
            async for line in lines:
                if "current_for_s" in line:
                    yield Confirmation(line["elapsed_s"], line["current_for_s"])
                elif "entity" in line:
                    yield _entity(line)
                else:
                    if line.get("trouble") and not trouble:
                        _log.warning("a watch waits: %s", line["trouble"])
                    trouble = line.get("trouble", "")
                    yield Progress(line["position"], line["caught_up"])


def filter_params(prefix: str, type: str | None, where: Mapping[str, Any] | None) -> Json:
    """Return a filter as the parameters of a request."""
    conditions = []
    for path, value in (where or {}).items():
        if not path.startswith("/") or "=" in path:
            raise invalid("where", path, "give a JSON Pointer without =, such as /host")
        try:
            conditions.append(f"{path}={json.dumps(value, allow_nan=False)}")
        except ValueError as error:
            raise invalid(path, value, "give a JSON value") from error
    return {"prefix": prefix, "type": type, "where": conditions or None}


def _holds_header(entity_ids: Collection[str]) -> dict[str, str]:
    """Name a small table, so that the node need not find out which removals it needs."""
    if len(entity_ids) > _HOLDS_BYTES_MAX:
        return {}
    text = urlencode({"count": len(entity_ids), "id": [*entity_ids]}, doseq=True)
    return {"Dwcp-Holds": text} if len(text) <= _HOLDS_BYTES_MAX else {}


def _entity(line: Json) -> Entity:
    return Entity(
        line["entity"],
        line["document"],
        line.get("type", ""),
        version=line.get("version"),
        position=line.get("position", ""),
        ttl_s=line.get("ttl_s"),
        absence=line.get("absence", ""),
    )
