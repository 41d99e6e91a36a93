"""A client without a node, for tests of services."""
# ruff: noqa: A002 - `type` is the field's name

import asyncio
import copy
import json
import math
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from dataclasses import replace
from types import TracebackType
from typing import Any, Final, NamedTuple, Self

from dwcp_client._documents import DOUBLE_OVERFLOW, Delta, has_value
from dwcp_client._event_order import OrderedEntity, event_time_s
from dwcp_client._reads import filter_params
from dwcp_client._tables import Confirmation, LiveTable, Table
from dwcp_client._values import Document, DwcpError, Entity, OnStale, Progress, invalid
from dwcp_client._writes import Writes

_ENTITY_ID_BYTES_MAX: Final = 1_024
_DEPTH_MAX: Final = 100
_AMOUNT_MAX: Final = 1 << 53
_MERGE_RULES: Final = 2
_TTL_S_MAX: Final = 10 * 365 * 86_400
_KEY_WINDOW_S: Final = 600
_CHANGES_MAX: Final = 1_000
_OPERATIONS: Final = ("patch", "remove", "add", "insert", "discard", "concurrent")
_FIELDS: Final = ("entity", "type", "document", *_OPERATIONS, "token", "ttl_s", "event_time")


class _Lifetime(NamedTuple):
    ttl_s: float
    deadline_s: float


class _KeyedWrite(NamedTuple):
    changes: Sequence[str]
    token: str
    at_s: float


class FakeClient(Writes):
    """Stands in for `Client` in tests. It keeps entities in memory, and needs no `async with`.

    Its reads and writes of entities have the results and error reasons of a lone node. It has no
    linearizable keys, logs, other regions, size limits or merge functions. Its reads are never
    stale, and have no older `versions`.

    Args:
        merge_rules: Only 2 is accepted, as by nodes. You can leave it out.

    Attributes:
        state: Each `Entity` by id, deleted ones too.

    Example:
        dwcp = FakeClient()
        await dwcp.put("vm-17", {"starts": 5})
        await dwcp.add("vm-17", {"/starts": 1})
        assert (await dwcp.get("vm-17")).document == {"starts": 6}
    """

    def __init__(self, *, merge_rules: int = 2) -> None:
        if merge_rules != _MERGE_RULES:
            raise ValueError(
                f"merge_rules = {merge_rules!r}: remove it, because nodes write only under merge "
                "rules 2. See docs/releases/0.9.0.md for the results that differ"
            )
        self.state: dict[str, Entity] = {}
        self._entities: dict[str, OrderedEntity] = {}
        self._changes: list[Entity] = []
        self._changed = asyncio.Event()
        self._now_s: float = int(time.time())
        self._etags: dict[str, str] = {}
        self._content_etags: dict[str, str] = {}  # of entities whose last write was a heartbeat
        self._lifetimes: dict[str, _Lifetime] = {}
        self._keyed_writes: dict[tuple[str, str], _KeyedWrite] = {}

    async def __aenter__(self) -> Self:
        """Do nothing."""
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Do nothing."""

    def advance(self, seconds: float) -> None:
        """Let `seconds` pass, so that entities expire. Time passes in no other way."""
        self._now_s += seconds
        for entity in filter(self._has_expired, self._lifetimes):
            if self.state[entity].document is not None:
                self._show(entity)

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
        """See `Client.get`; the answer is never stale, and has no older versions."""
        del token, max_staleness_s, on_stale, versions
        found = self.state.get(entity)
        if found is None or found.document is None:
            absent = found and Entity(
                entity, None, "", 0.0, str(len(self._changes)), absence=found.absence
            )
            return absent if with_absence else None
        lifetime = self._lifetimes.get(entity)
        etag = self._etags.get(entity, '"0"')
        return Entity(
            entity,
            copy.deepcopy(found.document),
            found.type,
            0.0,
            str(len(self._changes)),
            etag=etag,
            content_etag=self._content_etags.get(entity, f'"c{etag[1:]}'),
            ttl_s=found.ttl_s,
            expires_at_ms=round(lifetime.deadline_s * 1_000) if lifetime else None,
        )

    async def entities(self, prefix: str = "") -> AsyncIterator[Entity]:
        """See `Client.entities`."""
        for name, found in sorted(self.state.items()):
            if name.startswith(prefix) and found.document is not None:
                yield copy.deepcopy(found)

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
        """See `Client.query`."""
        del token, max_staleness_s, on_stale
        matches = _matcher(type, where)
        if page_size < 1:
            raise invalid("limit", page_size, "give a whole number above 0")
        for entity in [entity async for entity in self.entities(prefix)]:
            if entity.entity > after and matches(entity):
                yield entity

    async def follow(
        self,
        prefix: str = "",
        *,
        type: str | None = None,
        where: Mapping[str, Any] | None = None,
        keep_unheard: bool = False,
    ) -> AsyncIterator[LiveTable]:
        """See `Client.follow`."""
        table = Table(keep_unheard=keep_unheard)
        table.currency.confirm(Confirmation(0, math.inf))
        try:
            async for event in self._events(prefix, _matcher(type, where), "start"):
                if table.apply(event):
                    yield table.view
        finally:
            table.disconnect()

    async def watch(
        self,
        prefix: str = "",
        *,
        type: str | None = None,
        where: Mapping[str, Any] | None = None,
        start: str | None = None,
        on_progress: Callable[[Progress], object] | None = None,
    ) -> AsyncIterator[Entity]:
        """See `Client.watch`; positions never expire."""
        async for event in self._events(prefix, _matcher(type, where), start):
            if isinstance(event, Entity):
                yield event
            elif on_progress is not None and start is not None:
                on_progress(event)

    async def _events(
        self, prefix: str, matches: Callable[[Entity], bool], start: str | None
    ) -> AsyncIterator[Entity | Progress]:
        at = self._changes_before("now" if start is None else start)
        did_match = {change.entity: matches(change) for change in self._changes[:at]}
        yield Progress(f"fake.{at}", caught_up=False)
        while True:
            while at < len(self._changes):
                change, at = self._changes[at], at + 1
                had_matched = did_match.get(change.entity)
                is_match = did_match[change.entity] = matches(change)
                if not is_match:
                    change = replace(change, document=None, absence=change.absence or "unmatched")
                if start is not None:
                    kind = "" if change.document is None else change.type
                    change = replace(change, type=kind, version=at, position=f"fake.{at}")
                if change.entity.startswith(prefix) and (is_match or had_matched):
                    yield copy.deepcopy(change)
            yield Progress(f"fake.{at}", caught_up=True)
            if at == len(self._changes):
                self._changed.clear()
                await self._changed.wait()

    def _changes_before(self, start: str) -> int:
        if start in ("start", "now"):
            return 0 if start == "start" else len(self._changes)
        count = start.removeprefix("fake.")
        if count == start or not count.isdecimal() or int(count) > len(self._changes):
            raise DwcpError("InvalidChange", f"from = {start!r}: give now, start or a position")
        return int(count)

    async def _post(self, body: dict[str, Any], headers: dict[str, str]) -> str:
        changes = body.get("changes", [body])
        if not 0 < len(changes) <= _CHANGES_MAX:
            raise invalid("changes", len(changes), f"send 1 to {_CHANGES_MAX:,} changes")
        for change in changes:
            change.pop("token", None)  # it changes nothing here, for nobody else writes
            self._check(change)
        key = headers.get("Idempotency-Key", "")
        new_changes = self._without_repeats(changes, key)
        if not new_changes:
            tokens = (self._keyed_writes[change["entity"], key].token for change in changes)
            return max(tokens, key=int)
        if len(new_changes) > 1:  # none is stored unless all fit
            await self._copy_for(new_changes)._store_all(new_changes, headers)  # noqa: SLF001
        return await self._store_all(new_changes, headers)

    def _without_repeats(self, changes: list[Document], key: str) -> list[Document]:
        """Leave out what an idempotency key has stored. It admits no other changes there."""
        stored_texts = {
            entity: list(earlier.changes)
            for entity in {change["entity"] for change in changes}
            if (earlier := self._keyed_writes.get((entity, key)))
            and self._now_s < earlier.at_s + _KEY_WINDOW_S
        }
        for change in changes:
            if (texts := stored_texts.get(change["entity"])) is None:
                continue
            if json.dumps(change) not in texts:
                raise DwcpError("IdempotencyKeyReused", f"{key!r} was for another change", 422)
            texts.remove(json.dumps(change))
        return [change for change in changes if change["entity"] not in stored_texts]

    def _copy_for(self, changes: list[Document]) -> "FakeClient":
        """Return a client on which changes can be tried, with a copy of their entities."""
        ids = {change["entity"] for change in changes}
        trial = FakeClient()
        trial._now_s = self._now_s
        trial._entities = {
            name: copy.deepcopy(self._entities[name]) for name in ids & self._entities.keys()
        }
        trial._lifetimes = {name: self._lifetimes[name] for name in ids & self._lifetimes.keys()}
        return trial

    async def _store_all(self, changes: list[Document], headers: dict[str, str]) -> str:
        texts = defaultdict[str, list[str]](list)
        for change in changes:
            await self._store(change, headers)
            texts[change["entity"]].append(json.dumps(change))
        token = str(len(self._changes))
        if key := headers.get("Idempotency-Key"):
            for entity, of_entity in texts.items():
                self._keyed_writes[entity, key] = _KeyedWrite(of_entity, token, self._now_s)
        return token

    async def _store(self, change: Document, headers: dict[str, str]) -> None:
        entity, deltas = change["entity"], _deltas_of(change)
        time_s = self._event_time_s(change, deltas)
        current = await self.get(entity)
        etags = (None, "*", current.etag, current.content_etag) if current else (None,)
        if headers.get("If-Match") not in etags or (current and "If-None-Match" in headers):
            raise DwcpError("PreconditionFailed", f"{entity!r} is not as expected", 412)
        is_conditional = not headers.keys().isdisjoint({"If-Match", "If-None-Match"})
        if is_conditional and time_s is not None and entity in self._entities:
            self._entities[entity].require_effect(time_s, is_patch="document" not in change)
        if self._has_effect(entity, change, deltas) or time_s is not None:
            self._apply(entity, change, deltas, time_s)
            self._show(entity, change.get("type", ""))
            if current and change == {"entity": entity, "ttl_s": current.ttl_s}:
                self._content_etags[entity] = current.content_etag

    def _event_time_s(self, change: Document, deltas: Sequence[Delta]) -> float | None:
        when = change.get("event_time")
        return None if when is None else event_time_s(when, deltas, self._now_s)

    def _check(self, change: dict[str, Any]) -> None:
        _check_form(change)
        entity, document, ttl_s = change["entity"], change.get("document", {}), change.get("ttl_s")
        is_text = isinstance(_as_sent("entity", entity), str)
        if not is_text or not 0 < len(entity.encode()) <= _ENTITY_ID_BYTES_MAX:
            raise invalid("entity", entity, "give 1 to 1,024 bytes of UTF-8")
        if not isinstance(_as_sent("document", document), dict | None):
            raise invalid("document", document, "give a JSON object")
        if not isinstance(_as_sent("type", change.get("type", "")), str):
            raise invalid("type", change["type"], "give a string")
        if "ttl_s" in change and document is None:
            raise invalid("ttl_s", ttl_s, "it needs a write that is no delete")
        if ttl_s is not None and (type(ttl_s) not in (int, float) or not 0 < ttl_s <= _TTL_S_MAX):
            raise invalid("ttl_s", ttl_s, f"give more than 0 and at most {_TTL_S_MAX:,} seconds")
        self._event_time_s(change, _deltas_of(change))

    def _has_effect(self, entity: str, change: dict[str, Any], deltas: Sequence[Delta]) -> bool:
        """Removing or discarding from an unknown entity has none, and it cannot be renewed."""
        stored = self._entities.get(entity)
        if "document" in change or (stored and not stored.current.is_unknown):
            return True
        operations = {delta.operation for delta in deltas}
        if "ttl_s" in change and operations <= {"remove"}:
            raise DwcpError("Conflict", f"entity = {entity!r}: there is none to renew; put it", 409)
        return "ttl_s" in change or not operations <= {"remove", "discard"}

    def _apply(
        self, entity: str, change: dict[str, Any], deltas: Sequence[Delta], time_s: float | None
    ) -> None:
        stored = self._entities.setdefault(entity, OrderedEntity())
        is_late = stored.is_late(time_s)
        if "document" in change:
            if not is_late and (change["document"] is None or self._has_expired(entity)):
                stored.put(None, time_s)
                self._lifetimes.pop(entity, None)
            stored.put(_as_sent("document", change["document"]), time_s)
        else:
            stored.patch(deltas, time_s)
        if is_late:
            return
        lifetime = self._lifetimes.pop(entity, None)
        if ttl_s := change.get("ttl_s", lifetime and lifetime.ttl_s):
            self._lifetimes[entity] = _Lifetime(ttl_s, self._now_s + ttl_s)

    def _has_expired(self, entity: str) -> bool:
        return entity in self._lifetimes and self._lifetimes[entity].deadline_s <= self._now_s

    def _show(self, entity: str, kind: str = "") -> None:
        known, lifetime = self.state.get(entity), self._lifetimes.get(entity)
        document = None if self._has_expired(entity) else self._entities[entity].current.read()
        shown = Entity(entity, document, kind or (known.type if known else ""))
        if document is None:
            shown = replace(shown, absence="expired" if self._has_expired(entity) else "deleted")
        self.state[entity] = replace(shown, ttl_s=lifetime.ttl_s if lifetime else None)
        self._changes.append(shown)
        self._content_etags.pop(entity, None)
        self._etags[entity] = f'"{len(self._changes):x}"'
        self._changed.set()


def _matcher(kind: str | None, where: Mapping[str, Any] | None) -> Callable[[Entity], bool]:
    filter_params("", kind, where)  # refuses what `Client` refuses
    conditions = [_delta("set", path, value) for path, value in (where or {}).items()]
    return lambda entity: (
        kind in (None, entity.type)
        and all(has_value(entity.document, path, value) for _, path, value in conditions)
    )


def _check_form(change: Document) -> None:
    """Refuse what only a caller of `write` can get wrong."""
    for name, value in change.items():
        if name not in _FIELDS:
            raise invalid(name, value, f"known are {', '.join(_FIELDS)}")
        if name in _OPERATIONS and not isinstance(
            value, list | tuple if name == "remove" else dict
        ):
            raise invalid(name, value, "it has the wrong type")
    if "entity" not in change:
        raise invalid("entity", None, "name the entity")
    if "document" in change and change.keys() & _OPERATIONS:
        remedy = f"send either document, or {', '.join(_OPERATIONS)}"
        raise invalid("document", change["document"], remedy)


def _deltas_of(change: dict[str, Any]) -> list[Delta]:
    """Return them in a node's order, which decides between operations on one field."""
    deltas = [_delta("set", *field) for field in change.get("patch", {}).items()]
    for operation in ("add", "concurrent"):
        deltas += [_delta(operation, *field) for field in change.get(operation, {}).items()]
    for operation in ("insert", "discard"):
        for path, members in change.get(operation, {}).items():
            deltas += _set_deltas(operation, path, members)
    deltas += [_delta("remove", path, None) for path in change.get("remove", ())]
    if not deltas and not change.keys() & {"document", "ttl_s"}:
        raise invalid("patch", {}, "give at least one field to write")
    return deltas


def _set_deltas(operation: str, path: str, members: Sequence[Any]) -> list[Delta]:
    """Return one delta for all members, unless each may append an element of its own."""
    if not isinstance(members, list | tuple):
        raise invalid(f"{operation} {path}", members, "give a list of members")
    singles = [_delta(operation, path, member) for member in members]
    if not singles or "-" in singles[0].path:
        return [one._replace(value=[one.value]) for one in singles]
    return [singles[0]._replace(value=[one.value for one in singles])]


def _delta(operation: str, path: str, value: Any) -> Delta:
    if not isinstance(_as_sent("path", path), str) or not path.startswith("/"):
        raise invalid("path", path, "give a JSON Pointer such as /status/phase")
    if path.count("/") > _DEPTH_MAX:
        raise invalid("path", path, f"nest at most {_DEPTH_MAX} objects")
    value = _as_sent(path, value)
    if operation == "add" and (type(value) not in (int, float) or abs(value) > _AMOUNT_MAX):
        raise invalid(path, value, "add a number between -2^53 and 2^53")
    names = (name.replace("~1", "/").replace("~0", "~") for name in path.split("/")[1:])
    return Delta(operation, tuple(names), value)


def _as_sent(field: str, value: Any) -> Any:
    """Return what a node gets of a value. As in `Client`, bytes or a set raise `TypeError`."""
    try:
        text = json.dumps(value, ensure_ascii=False, allow_nan=False).encode()
        sent = json.loads(text, parse_int=_storable_integer)
        depth = _depth(sent)
    except (ValueError, RecursionError) as error:  # such a value may have no `repr` either
        raise invalid(field, "...", f"give a JSON value ({error})") from error
    if depth > _DEPTH_MAX:
        raise invalid(field, value, f"nest at most {_DEPTH_MAX} objects and arrays")
    return sent


def _storable_integer(digits: str) -> int:
    if abs(number := int(digits)) >= DOUBLE_OVERFLOW:
        raise ValueError(f"{digits:.20}... is beyond 1.79e308; write it as a string")
    return number


def _depth(value: Any) -> int:
    if not isinstance(value, (dict, list)):
        return 0
    return 1 + max(map(_depth, value.values() if isinstance(value, dict) else value), default=0)
