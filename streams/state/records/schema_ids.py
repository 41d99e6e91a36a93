"""The ids that a region's Schema Registry gives to the schemas of state."""

import contextlib
from collections.abc import Sequence
from typing import Final, Protocol, TypeVar

import structlog

from connectors.retries import Retries
from schemas.errors import SchemaRegistryError, UnknownSchemaError
from schemas.framing import frame
from schemas.input_forms import change_header, change_schemas
from schemas.registry import FOLDER, Record, encode_event
from streams import topics

log = structlog.get_logger(__name__)

RETRY_S: Final = 2.0
IDS_MAX: Final = 1_024

Value = TypeVar("Value")


class SchemaSource(Protocol):
    """A Schema Registry. Both calls raise `SchemaRegistryError` if it gives no answer."""

    async def schema_text(self, schema_id: int) -> str | None:
        """Return the schema with an id; None if there is none."""
        ...

    async def publish(self, subject: str, schema_texts: Sequence[str]) -> int:
        """Register Avro schemas under a subject of ours, and return the id of the last one."""
        ...


class SchemaIds:
    """Registers our schemas and looks up those of writers.

    Attributes:
        trouble: Why our schemas are not registered; empty if they are, or before the first try.
    """

    def __init__(self, source: SchemaSource) -> None:
        self._merged_id: int | None = None
        self.trouble = ""
        self._source = source
        self._headers: dict[int, bytes | None] = {}
        self._failures: dict[int, str] = {}
        self._is_registered = False

    async def run(self) -> None:
        """Register our schemas and repeat failed lookups, until cancelled."""
        await Retries("registry.failed", on=Exception).repeat(self.retry, RETRY_S)

    async def retry(self) -> None:
        """Try once what is still undone."""
        for schema_id in list(self._failures):
            with contextlib.suppress(SchemaRegistryError, UnknownSchemaError):
                await self._look_up(schema_id)
        if not self._is_registered:
            await self._register()

    def frame_merged(self, merged: Record) -> bytes:
        """Return a `MergedEntity` in Confluent's wire format.

        Raises:
            SchemaRegistryError: Its schema is not registered yet.
        """
        if self._merged_id is None:
            raise SchemaRegistryError(self.trouble or "its schema is being registered")
        return frame(encode_event("MergedEntity", merged), self._merged_id)

    def is_failing(self, schema_id: int) -> bool:
        """Tell whether the last lookup of an id got no answer."""
        return schema_id in self._failures

    async def header(self, schema_id: int) -> bytes | None:
        """Return `change_header` of the schema with an id.

        Raises:
            UnknownSchemaError: The registry has no such id.
            SchemaRegistryError: It does not answer. Only `run` asks again, so that one timeout
                after another does not hold up the other partitions.
        """
        if schema_id in self._failures:
            raise SchemaRegistryError(self._failures[schema_id])
        if schema_id not in self._headers:
            await self._look_up(schema_id)
        return self._headers[schema_id]

    async def _look_up(self, schema_id: int) -> None:
        try:
            text = await self._source.schema_text(schema_id)
        except SchemaRegistryError as error:
            _keep(self._failures, schema_id, str(error))
            raise
        self._failures.pop(schema_id, None)
        if text is None:
            raise UnknownSchemaError(
                f"schema id {schema_id} is not in the registry of state.schema_registry.url: "
                "point the serializer at that registry, and produce the change again"
            )
        _keep(self._headers, schema_id, change_header(text))

    async def _register(self) -> None:
        merged = (FOLDER / "dwcp.MergedEntity.avsc").read_text()
        try:
            self._merged_id = await self._source.publish(f"{topics.MERGED}-value", [merged])
            await self._source.publish(f"{topics.STATE}-value", change_schemas())
        except SchemaRegistryError as error:
            trouble = f"cannot register schemas at state.schema_registry.url: {error}"
            if trouble != self.trouble:
                log.warning("schemas.unregistered", error=str(error))
            self.trouble = trouble
        else:
            self.trouble, self._is_registered = "", True


def _keep(by_id: dict[int, Value], schema_id: int, value: Value) -> None:
    by_id[schema_id] = value
    if len(by_id) > IDS_MAX:
        del by_id[next(iter(by_id))]
