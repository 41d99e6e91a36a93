"""The client: one HTTP request for each call."""

import asyncio
import base64
import io
import json
import secrets
import ssl
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from types import TracebackType
from typing import Any, Literal, NamedTuple, Self
from urllib.parse import quote

import aiohttp
from yarl import URL

Document = dict[str, Any]
OnStale = Literal["serve", "wait", "forward", "fail"]
Wait = Literal["none", "one", "majority", "all"]

LINE_BYTES_MAX = 16 << 20  # one entity is one line


class DwcpError(Exception):
    """A node refused a request or could not be reached.

    Attributes:
        reason: What kind of error, in one word.
        status: HTTP status; 0 if no answer came. A write with 409 does not fit its entity, and
            repeating it does not help.
        details: The whole answer, such as `last_index` of a log that refused entries.
    """

    def __init__(self, reason: str, message: str, status: int = 0) -> None:
        super().__init__(message)
        self.reason = reason
        self.status = status
        self.details: dict[str, Any] = {}


class LogEntry(NamedTuple):
    """An entry of a service's consensus log."""

    term: int
    index: int  # type: ignore[assignment] # Raft's word; hides tuple.index
    data: bytes = b""


@dataclass(frozen=True, slots=True)
class Entity:
    """An entity as a region holds it.

    Attributes:
        entity: Its id.
        document: Its document; None if it was deleted.
        type: Its type.
        staleness_s: How old the answer may be at most; None where that was not asked for.
        token: Of the answer, for writes that replace what it shows and for reads elsewhere.
        versions: The last writes, the newest first: region, writer, time_ms, operation, and the
            document or fields; only as many as `get` was asked for.
        version: As in the topic `dwcp.merged`; only from a watch with `start`.
        position: Where such a watch continues after this entity.
    """

    entity: str
    document: Document | None
    type: str = ""
    staleness_s: float | None = None
    token: str = ""
    versions: Sequence[Mapping[str, Any]] = ()
    version: int | None = None
    position: str = ""


class Progress(NamedTuple):
    """How far a watch with `start` has got, also while nothing changes.

    Attributes:
        position: Where it continues.
        caught_up: Whether it has yielded all that the region had published a moment ago.
    """

    position: str
    caught_up: bool


class Client:
    """Reads and writes entities through one node of a region.

    Args:
        url: The node's web address.
        token: Bearer token for reads and writes, if the node wants one.
        read_token: Instead of `token` for reads.
        write_token: Instead of `token` for writes.
        context: How to check the node's certificate; None: the system's authorities.
        timeout_s: How long a request may take.

    Example:
        async with Client("http://127.0.0.1:6066") as dwcp:
            await dwcp.put("vm-17", {"power": "on"}, type="vm")
    """

    def __init__(
        self,
        url: str = "http://127.0.0.1:6066",
        *,
        token: str | None = None,
        read_token: str | None = None,
        write_token: str | None = None,
        context: ssl.SSLContext | None = None,
        timeout_s: float = 30.0,
    ) -> None:
        self._url = url.rstrip("/")
        # A lone token is tried for both: the node may let it do both, or says what it lacks.
        self._read_headers = _bearer(read_token or token or write_token)
        self._write_headers = _bearer(write_token or token or read_token)
        self._ssl = context if context is not None else True
        self._timeout_s = timeout_s
        self._session: aiohttp.ClientSession | None = None

    async def __aenter__(self) -> Self:
        """Open the client; connections are made when they are needed."""
        self._session = aiohttp.ClientSession(
            headers=self._read_headers,  # `_ask` replaces them for a write
            timeout=aiohttp.ClientTimeout(total=self._timeout_s),
            read_bufsize=LINE_BYTES_MAX,
        )
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Close all connections."""
        if self._session is not None:
            await self._session.close()

    async def put(
        self,
        entity: str,
        document: Document,
        *,
        type: str = "",  # noqa: A002 - the field's name
        token: str | None = None,
    ) -> str:
        """Write a whole document and return a token for `get`.

        All writes take the token of what was read or written before, in whatever region: they win
        over it, and the token that they return covers it.
        """
        return await self._write({"entity": entity, "type": type, "document": document}, token)

    async def delete(self, entity: str, *, token: str | None = None) -> str:
        """Delete an entity."""
        return await self._write({"entity": entity, "document": None}, token)

    async def patch(
        self,
        entity: str,
        fields: Mapping[str, Any],
        *,
        remove: Sequence[str] = (),
        token: str | None = None,
    ) -> str:
        """Set some fields of a document, and remove others; by JSON Pointer, like `/cpu/mhz`."""
        change: dict[str, Any] = {"entity": entity, "remove": list(remove)}
        if fields:
            change["patch"] = dict(fields)
        return await self._write(change, token)

    async def add(
        self, entity: str, amounts: Mapping[str, float], *, token: str | None = None
    ) -> str:
        """Add to counters. What several regions add at the same time is all counted."""
        return await self._write({"entity": entity, "add": dict(amounts)}, token)

    async def insert(
        self, entity: str, members: Mapping[str, Iterable[Any]], *, token: str | None = None
    ) -> str:
        """Insert members into sets. An insert wins over a discard at the same time."""
        return await self._write({"entity": entity, "insert": member_lists(members)}, token)

    async def discard(
        self, entity: str, members: Mapping[str, Iterable[Any]], *, token: str | None = None
    ) -> str:
        """Discard members of sets; with the token of a read, only what that read has shown."""
        return await self._write({"entity": entity, "discard": member_lists(members)}, token)

    async def concurrent(
        self, entity: str, fields: Mapping[str, Any], *, token: str | None = None
    ) -> str:
        """Set fields that keep every value written at the same time, as a list.

        With the token of a read, only values which that read has shown are replaced.
        """
        return await self._write({"entity": entity, "concurrent": dict(fields)}, token)

    async def get(
        self,
        entity: str,
        *,
        token: str | None = None,
        max_staleness_s: float | None = None,
        on_stale: OnStale = "wait",
        versions: int = 0,
    ) -> Entity | None:
        """Return an entity, or None if there is none.

        Args:
            entity: Its id.
            token: Of a write or read whose state the answer has to include, in whatever region.
            max_staleness_s: How old the answer may be.
            on_stale: What to do if it is older: serve it, wait, ask another region, or fail.
            versions: How many of the last writes to return as well, at most 5.

        Raises:
            DwcpError: The node cannot answer, or not as asked.
        """
        query = {"token": token, "max_staleness_s": max_staleness_s, "on_stale": on_stale}
        query["versions"] = versions or None
        params = {name: str(value) for name, value in query.items() if value is not None}
        try:
            found = await self._ask("GET", f"/state/{_segment(entity)}", params=params)
        except DwcpError as error:
            if error.reason == "NotFound":
                return None
            raise
        return Entity(
            entity,
            found["document"],
            found["type"],
            found["staleness_s"],
            found["token"],
            found.get("versions", ()),
        )

    async def entities(self, prefix: str = "") -> AsyncIterator[Entity]:
        """Yield all entities whose id begins with a prefix."""
        async for line in self._lines("/state", prefix):
            yield Entity(line["entity"], line["document"], line.get("type", ""))

    async def watch(
        self,
        prefix: str = "",
        *,
        start: str | None = None,
        on_progress: Callable[[Progress], object] | None = None,
    ) -> AsyncIterator[Entity]:
        """Yield entities as they change, until the caller stops.

        Args:
            prefix: Of their ids.
            start: `"start"` for all entities first, `"now"`, or the `position` of an earlier watch
                of this prefix. Entities then have a `version` and a `position`.
            on_progress: With `start`, called at once and about every 15 s. Keep its position too:
                that of the last entity expires if no other follows for long.

        Raises:
            DwcpError: `PositionExpired`: discard what you hold, and watch from `"start"`.
        """
        query = {} if start is None else {"from": start}
        async for line in self._lines("/watch", prefix, query):
            if query and "position" not in line:
                raise DwcpError("ModuleOff", f"{self._url} cannot resume a watch: upgrade it")
            if "entity" in line:
                entity = line["entity"], line["document"], line.get("type", "")
                yield Entity(
                    *entity, version=line.get("version"), position=line.get("position", "")
                )
            elif on_progress is not None:
                on_progress(Progress(line["position"], line["caught_up"]))

    async def peers(self) -> dict[str, dict[str, Any]]:
        """Return what the node's region knows of each other region."""
        return {one["region"]: one for one in (await self._ask("GET", "/federation"))["peers"]}

    async def join(self, region: str, addresses: Sequence[str]) -> None:
        """Link the node's region with another one, whose nodes listen at `host:port`."""
        body = {"region": region, "addresses": list(addresses)}
        await self._ask("POST", "/federation/join", json=body)

    async def leave(self, region: str) -> None:
        """End the links with another region; it may join again."""
        await self._ask("POST", "/federation/leave", json={"region": region})

    async def evict(self, region: str) -> None:
        """End the links with a region that is gone for good; it never joins again."""
        await self._ask("POST", "/federation/evict", json={"region": region})

    async def sync(
        self, entity: str, regions: Sequence[str] = (), *, wait_s: float = 10.0
    ) -> list[str]:
        """Wait until other regions have the newest write of an entity; return which.

        Raises:
            DwcpError: `NotYet` names those that lack it after `wait_s`.
        """
        params = {"regions": ",".join(regions), "wait_s": str(wait_s)}
        timeout = aiohttp.ClientTimeout(total=wait_s + self._timeout_s)
        path = f"/federation/sync/{_segment(entity)}"
        found = await self._ask("GET", path, params=params, timeout=timeout)
        synced: list[str] = found["regions"]
        return synced

    async def refresh_baseline(self) -> str | None:
        """Let the node make a baseline now, and ship it to its peers; return its name."""
        name: str | None = (await self._ask("POST", "/baselines", json={}))["baseline"]
        return name

    async def propagate_baseline(self, baseline_id: str, data: bytes) -> str:
        """Ship typical bytes that new link sessions compress against; return their name."""
        body = {"id": baseline_id, "data_base64": base64.b64encode(data).decode()}
        name: str = (await self._post_patiently("/baselines", body))["baseline"]
        return name

    async def append_log(  # noqa: PLR0913 - the fields of the request
        self,
        log: str,
        entries: Iterable[tuple[int, int, bytes]],
        *,
        regions: Sequence[str] | None = None,
        wait: Wait = "none",
        wait_s: float = 10.0,
        leader_term: int | None = None,
        previous_term: int | None = None,
    ) -> dict[str, Any]:
        """Append entries (term, index, data) to a log and replicate it. Safe to repeat.

        Args:
            log: Its name.
            entries: With consecutive indexes.
            regions: Where to; None: the regions named before, or else all.
            wait: How many of them must hold the entries before this returns.
            wait_s: For how long at most.
            leader_term: The writer's term, if later than that of the last entry.
            previous_term: The term that the entry before the first must have.

        Returns:
            `appended`, `last_index`, `held_by` and `pending`.

        Raises:
            DwcpError: `NotYet`: stored, but not in enough regions yet. `StaleTerm`, `IndexGap`,
                `EntryMismatch`: not stored.
        """
        body = {
            "entries": [
                {"term": term, "index": index, "data": base64.b64encode(data).decode()}
                for term, index, data in entries
            ],
            "regions": regions,
            "wait": wait,
            "wait_s": wait_s,
            "leader_term": leader_term,
            "previous_term": previous_term,
        }
        given = {name: value for name, value in body.items() if value is not None}
        timeout = aiohttp.ClientTimeout(total=wait_s + self._timeout_s)
        return await self._post_patiently(f"/logs/{_segment(log)}", given, timeout=timeout)

    async def read_log(
        self, log: str, from_index: int = 0, *, origin: str = ""
    ) -> AsyncIterator[LogEntry]:
        """Yield the entries that the node's region holds of a log, from an index to the end.

        Raises:
            DwcpError: `NotFound`; `Overwritten`: a later term replaced entries already yielded.
        """
        last_term = None
        while True:
            params = {"from": from_index, "origin": origin}
            page = await self._ask("GET", f"/logs/{_segment(log)}", params=params)
            if last_term not in (None, page["previous_term"]):
                raise DwcpError("Overwritten", f"entry {from_index - 1} was replaced: read again")
            for entry in page["entries"]:
                last_term = entry["term"]
                yield LogEntry(last_term, entry["index"], base64.b64decode(entry["data"]))
            from_index, origin = page["next_index"], page["origin"]
            if from_index > page["last_index"]:
                return

    async def metrics(self) -> dict[str, Any]:
        """Return the node's `counters`, and five figures of each of the `clusters`."""
        return await self._ask("GET", "/federation/metrics")

    async def offer(self, kind: str, amount: int) -> None:
        """Offer an amount of something to other regions; 0 takes the offer back."""
        region = await self._region()
        document = {"region": region, "kind": kind, "amount": amount} if amount else None
        entity = f"offers/{region}/{kind}"
        token = await self._write({"entity": entity, "type": "offer", "document": document})
        await self.get(entity, token=token)  # so that the next grant sees it

    async def request(self, kind: str, amount: int) -> str:
        """Ask all regions for an amount of something; return the request's id."""
        name = secrets.token_hex(4)
        document = {"region": await self._region(), "kind": kind, "amount": amount}
        change = {"entity": f"requests/{name}", "type": "request", "document": document}
        token = (await self._post_patiently("/state", change))["token"]
        await self.get(f"requests/{name}", token=token)  # now it can be granted
        return name

    async def grant(self, request: str, region: str, *, ttl_s: float = 3_600) -> str:
        """Grant a request from a region's offer, or renew that grant; return who has granted it.

        Raises:
            DwcpError: `NoOffer`, `NotEnoughFree`, `GrantEnded`; `NotFound`: no such request;
                `WrongRegion`: the node's region neither asked nor grants.
        """
        body = {"id": request, "region": region, "ttl_s": ttl_s}
        lender: str = (await self._post_patiently("/federation/grant", body))["granted_by"]
        return lender

    async def release(self, request: str) -> bool:
        """End the grant of a request; return whether it still held."""
        answer = await self._post_patiently("/federation/release", {"id": request})
        return bool(answer["released"])

    async def account(self, region: str, kind: str) -> dict[str, Any]:
        """Return what a region has `offered`, `granted` and `free`, and its `grants`."""
        return await self._ask("GET", f"/federation/accounts/{_segment(region)}/{_segment(kind)}")

    async def copy(self, topic: str, source: str, *, priority: str = "bulk") -> str:
        """Copy a topic of another region to the node's region; return what it is called there.

        `dwcp.log` with priority `control` replicates the log of linearizable keys and locks.
        """
        rule = {"from": source, "topic": topic, "priority": priority}
        name: str = (await self._ask("POST", "/mirror", json=rule))["target"]
        return name

    async def _region(self) -> str:
        region: str = (await self._ask("GET", "/federation"))["region"]
        return region

    async def _write(self, change: dict[str, Any], read: str | None = None) -> str:
        if read is not None:
            change["token"] = read
        token: str = (await self._ask("POST", "/state", json=change))["token"]
        return token

    async def _post_patiently(self, path: str, body: Any, **options: Any) -> dict[str, Any]:
        """Try again while the node is too busy to look at the request."""
        deadline_s = asyncio.get_running_loop().time() + self._timeout_s
        while True:
            try:
                content = io.BytesIO(json.dumps(body).encode())  # aiohttp warns of large `json=`
                return await self._ask("POST", path, data=content, **options)
            except DwcpError as error:
                is_late = asyncio.get_running_loop().time() > deadline_s
                if error.reason != "TooManyRequests" or is_late:
                    raise
            await asyncio.sleep(0.25)

    async def _ask(self, method: str, path: str, **options: Any) -> dict[str, Any]:
        headers = self._read_headers if method == "GET" else self._write_headers
        try:
            # As it is: aiohttp would resolve the names `.` and `..`.
            url = URL(str(URL(self._url)).rstrip("/") + path, encoded=True)
            async with self._open().request(
                method, url, headers=headers, ssl=self._ssl, **options
            ) as answer:
                body: dict[str, Any] = json.loads(await answer.text())
        except (aiohttp.ClientError, TimeoutError, ValueError) as error:
            raise DwcpError("Unreachable", f"{self._url}: {error}") from error
        if not answer.ok:
            refusal = DwcpError(body["error"]["reason"], body["error"]["message"], answer.status)
            refusal.details = body
            raise refusal
        return body

    async def _lines(
        self, path: str, prefix: str, query: Mapping[str, str] | None = None
    ) -> AsyncIterator[dict[str, Any]]:
        params = {"prefix": prefix, **(query or {})}
        timeout = aiohttp.ClientTimeout(total=None, sock_read=60)
        try:
            async with self._open().get(
                self._url + path, params=params, ssl=self._ssl, timeout=timeout
            ) as answer:
                async for text in answer.content:
                    line = json.loads(text) if text.strip() else {}
                    if "error" in line:
                        raise DwcpError(line["error"]["reason"], line["error"]["message"])
                    if line:
                        yield line
        except (aiohttp.ClientError, TimeoutError, ValueError) as error:
            raise DwcpError("Unreachable", f"{self._url}: {error}") from error

    def _open(self) -> aiohttp.ClientSession:
        if self._session is None:
            raise RuntimeError("use the client in `async with`")
        return self._session


def _segment(name: str) -> str:
    try:
        return quote(name, safe="")
    except UnicodeEncodeError as error:
        raise DwcpError("InvalidChange", f"name = {name!r}: give valid Unicode") from error


def _bearer(token: str | None) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"} if token else {}


def member_lists(members: Mapping[str, Iterable[Any]]) -> dict[str, list[Any]]:
    """Return each set's members as a list. Raises `TypeError` for text, which is not a list."""
    for path, given in members.items():
        if isinstance(given, (str, bytes)):
            raise TypeError(f"{path} = {given!r}: give a list of members, such as [{given!r}]")
    return {path: list(found) for path, found in members.items()}
