"""Keys of global key-spaces: entities of the convergent state, seen as keys."""

import json
from http import HTTPStatus
from typing import Any, Final

from aiohttp import web

from connectors.urls import named_path
from schemas.errors import InvalidChangeError, NodeError, PartitionNotHeldError
from streams.consensus.views import Key
from streams.state.partitions.owning.manager import PartitionManager
from streams.web.server.call import Call
from streams.web.server.forwarding import Forwarder
from streams.web.state.writing import StateWriter

ENTITY_TYPE: Final = "key"
# The same value once more is the same state, so sessions are of no use here and of no harm.
_HARMLESS: Final = ("value", "session", "sequence")


class GlobalKeys:
    """Writable in every region at any time; of writes at the same time the later one wins."""

    def __init__(
        self, partitions: PartitionManager, writer: StateWriter, forwarder: Forwarder
    ) -> None:
        self._view = partitions.view
        self._writer = writer
        self._forwarder = forwarder

    async def get(self, call: Call, key: str) -> Key | web.Response:
        """Return what this region knows, or the answer of the key's owner."""
        return await self._forwarder.read(call, lambda: self._get(call, key))

    async def _get(self, call: Call, key: str) -> Key | web.Response:
        partition = self._view.store.partition_of(key)
        if partition not in self._view.readable:
            return await self._forwarder.fetch(call, partition)
        entity = self._view.readable[partition].read(key)
        document = self._view.document(entity) if entity is not None else None
        return _shown(key, (document or {}).get("value"))

    async def document(self, entity_id: str) -> dict[str, Any] | None:
        """Return what this region knows of any entity.

        Raises:
            PartitionNotHeldError: No node can tell just now.
        """
        return await self._forwarder.read(None, lambda: self._document(entity_id))

    async def _document(self, entity_id: str) -> dict[str, Any] | None:
        partition = self._view.store.partition_of(entity_id)
        if partition in self._view.readable:
            entity = self._view.readable[partition].read(entity_id)
            return None if entity is None else self._view.document(entity)
        if not (url := self._forwarder.owner_of(partition)):
            raise PartitionNotHeldError(f"partition {partition} has no owner right now: try again")
        try:
            status, body = await self._forwarder.ask(url + named_path("/state", entity_id))
        except NodeError as error:
            raise PartitionNotHeldError(f"partition {partition}: {error}") from error
        if status not in (HTTPStatus.OK, HTTPStatus.NOT_FOUND):
            failure = PartitionNotHeldError(f"{url} cannot show {entity_id} just now: try again")
            raise failure.logged_as(f"{url} cannot show an entity of partition {partition}")
        found: dict[str, Any] | None = json.loads(body).get("document")
        return found

    async def put(self, key: str, body: Any, writer: str) -> Key:
        """Write a value; answered when it is durable here, whatever the links do."""
        if not isinstance(body, dict) or "value" not in body:
            raise InvalidChangeError("body", body, 'send {"value": ...}')
        if more := {
            n: v
            for n, v in body.items()
            if n not in _HARMLESS and v is not None and (v or n == "expected")
        }:
            remedy = "a global key-space is only eventually consistent: make it regional"
            raise InvalidChangeError(next(iter(more)), next(iter(more.values())), remedy)
        value = body["value"]
        document = None if value is None else {"value": value}
        change = {"entity": key, "type": ENTITY_TYPE, "document": document}
        await self._writer.write([change], writer)
        return _shown(key, value)


def _shown(key: str, value: Any) -> Key:
    """Return a key as other scopes show it, but without a version: nothing could rely on it."""
    return {"key": key, "scope": "global", "value": value, "version": None}
