"""A client without a node, for tests of services."""

import asyncio
import copy
import json
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from types import TracebackType
from typing import Any, Final, Self

from dwcp_client._documents import Delta, LayeredEntity, PlainEntity
from dwcp_client.client import Document, DwcpError, Entity, OnStale, Progress, member_lists

_ENTITY_ID_BYTES_MAX: Final = 1_024
_DEPTH_MAX: Final = 100
_AMOUNT_MAX: Final = 1 << 53


class FakeClient:
    """Has the methods of `Client`, keeps entities in memory, and answers as a lone node does.

    Args:
        merge_rules: The node's `state.merge_rules`.

    Attributes:
        state: All entities, by id.
    """

    def __init__(self, *, merge_rules: int = 1) -> None:
        if merge_rules not in (1, 2):
            raise ValueError(f"merge_rules = {merge_rules!r}: give 1 or 2")
        self.state: dict[str, Entity] = {}
        self._new_entity = LayeredEntity if merge_rules == 1 else PlainEntity
        self._entities: dict[str, LayeredEntity | PlainEntity] = {}
        self._changes: list[Entity] = []
        self._changed = asyncio.Event()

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

    async def put(
        self,
        entity: str,
        document: Document,
        *,
        type: str = "",  # noqa: A002 - the field's name
        token: str | None = None,
    ) -> str:
        """See `Client.put`; a token changes nothing here, for nobody else writes."""
        del token
        sent = _as_sent("document", document)
        if sent is not None and not isinstance(sent, dict):
            raise _invalid("document", document, "give a JSON object")
        if not isinstance(_as_sent("type", type), str):
            raise _invalid("type", type, "give a string")
        self._entity(entity).put(sent)
        return self._show(entity, type)

    async def delete(self, entity: str, *, token: str | None = None) -> str:
        """See `Client.delete`."""
        del token
        self._entity(entity).put(None)
        return self._show(entity)

    async def patch(
        self,
        entity: str,
        fields: Mapping[str, Any],
        *,
        remove: Sequence[str] = (),
        token: str | None = None,
    ) -> str:
        """See `Client.patch`."""
        del token
        removals = [_delta("remove", path, None) for path in remove]
        return self._patch(entity, _deltas("set", fields) + removals)

    async def add(
        self, entity: str, amounts: Mapping[str, float], *, token: str | None = None
    ) -> str:
        """See `Client.add`."""
        del token
        return self._patch(entity, _deltas("add", amounts))

    async def insert(
        self, entity: str, members: Mapping[str, Iterable[Any]], *, token: str | None = None
    ) -> str:
        """See `Client.insert`."""
        del token
        return self._patch(entity, _member_deltas("insert", members))

    async def discard(
        self, entity: str, members: Mapping[str, Iterable[Any]], *, token: str | None = None
    ) -> str:
        """See `Client.discard`."""
        del token
        return self._patch(entity, _member_deltas("discard", members))

    async def concurrent(
        self, entity: str, fields: Mapping[str, Any], *, token: str | None = None
    ) -> str:
        """See `Client.concurrent`; there is always one value."""
        del token
        return self._patch(entity, _deltas("concurrent", fields))

    async def get(
        self,
        entity: str,
        *,
        token: str | None = None,
        max_staleness_s: float | None = None,
        on_stale: OnStale = "wait",
        versions: int = 0,
    ) -> Entity | None:
        """See `Client.get`; the answer is never stale, and has no older versions."""
        del token, max_staleness_s, on_stale, versions
        found = self.state.get(entity)
        if found is None or found.document is None:
            return None
        return Entity(
            entity, copy.deepcopy(found.document), found.type, 0.0, str(len(self._changes))
        )

    async def entities(self, prefix: str = "") -> AsyncIterator[Entity]:
        """See `Client.entities`."""
        for name, found in sorted(self.state.items()):
            if name.startswith(prefix) and found.document is not None:
                yield copy.deepcopy(found)

    async def watch(
        self,
        prefix: str = "",
        *,
        start: str | None = None,
        on_progress: Callable[[Progress], object] | None = None,
    ) -> AsyncIterator[Entity]:
        """See `Client.watch`; positions never expire."""
        at = self._changes_before("now" if start is None else start)
        report = on_progress if on_progress and start is not None else lambda _: None
        report(Progress(f"fake.{at}", caught_up=False))
        while True:
            while at < len(self._changes):
                change, at = self._changes[at], at + 1
                if start is not None:
                    kind = "" if change.document is None else change.type
                    change = replace(change, type=kind, version=at, position=f"fake.{at}")
                if change.entity.startswith(prefix):
                    yield copy.deepcopy(change)
            self._changed.clear()
            report(Progress(f"fake.{at}", caught_up=True))
            await self._changed.wait()

    def _changes_before(self, start: str) -> int:
        if start in ("start", "now"):
            return 0 if start == "start" else len(self._changes)
        count = start.removeprefix("fake.")
        if count == start or not count.isdecimal() or int(count) > len(self._changes):
            raise DwcpError("InvalidChange", f"from = {start!r}: give now, start or a position")
        return int(count)

    def _entity(self, entity: str) -> LayeredEntity | PlainEntity:
        is_text = isinstance(_as_sent("entity", entity), str)
        if not is_text or not 0 < len(entity.encode()) <= _ENTITY_ID_BYTES_MAX:
            raise _invalid("entity", entity, "give 1 to 1,024 bytes of UTF-8")
        return self._entities.setdefault(entity, self._new_entity())

    def _patch(self, entity: str, deltas: Sequence[Delta]) -> str:
        if not deltas:
            raise _invalid("patch", {}, "give at least one field to write")
        self._entity(entity).patch(deltas)
        return self._show(entity)

    def _show(self, entity: str, kind: str = "") -> str:
        known = self.state.get(entity)
        shown = Entity(entity, self._entities[entity].read(), kind or (known.type if known else ""))
        self.state[entity] = shown
        self._changes.append(shown)
        self._changed.set()
        return str(len(self._changes))


def _deltas(operation: str, values: Mapping[str, Any]) -> list[Delta]:
    return [_delta(operation, path, value) for path, value in values.items()]


def _member_deltas(operation: str, members: Mapping[str, Iterable[Any]]) -> list[Delta]:
    lists = member_lists(members)
    return [_delta(operation, path, member) for path in lists for member in lists[path]]


def _delta(operation: str, path: str, value: Any) -> Delta:
    if not isinstance(_as_sent("path", path), str) or not path.startswith("/"):
        raise _invalid("path", path, "give a JSON Pointer such as /status/phase")
    if path.count("/") > _DEPTH_MAX:
        raise _invalid("path", path, f"nest at most {_DEPTH_MAX} objects")
    value = _as_sent(path, value)
    if operation == "add" and (type(value) not in (int, float) or abs(value) > _AMOUNT_MAX):
        raise _invalid(path, value, "add a number between -2^53 and 2^53")
    names = (name.replace("~1", "/").replace("~0", "~") for name in path.split("/")[1:])
    return Delta(operation, tuple(names), value)


def _as_sent(field: str, value: Any) -> Any:
    """Return what a node gets of a value. As in `Client`, bytes or a set raise `TypeError`."""
    try:
        sent = json.loads(json.dumps(value, ensure_ascii=False, allow_nan=False).encode())
    except ValueError as error:
        raise _invalid(field, value, f"give a JSON value ({error})") from error
    if _depth(sent) > _DEPTH_MAX:
        raise _invalid(field, value, f"nest at most {_DEPTH_MAX} objects and arrays")
    return sent


def _depth(value: Any) -> int:
    if not isinstance(value, (dict, list)):
        return 0
    return 1 + max(map(_depth, value.values() if isinstance(value, dict) else value), default=0)


def _invalid(field: str, value: object, remedy: str) -> DwcpError:
    return DwcpError("InvalidChange", f"{field} = {value!r:.200}: {remedy}", 400)
