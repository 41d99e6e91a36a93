"""Keeps DWCP's schemas in a region's Schema Registry, and notices when it has lost them."""

import asyncio
import math
from typing import Final, Protocol

import structlog

from connectors.timing import now_s, wait_for_event, wall_ms
from schemas.errors import SchemaRegistryError
from schemas.framing import IdKind, SchemaName, frame
from schemas.input_forms import change_schemas
from schemas.registry import FOLDER, Record, encode_event
from schemas.writer_schemas import Format, WriterSchema, is_same_encoding
from streams import topics
from streams.state.records.known_schemas import KnownSchemas

log = structlog.get_logger(__name__)

LAG_S: Final = 15.0  # for which a replica of the registry may not know a new id
FRESH_S: Final = 1.0  # no registry restarts and gives an id out again more quickly
_FAILED_FRESH_S: Final = 0.1
_CONFIRM_S: Final = 0.25  # a silent registry delays `dwcp.merged` by no more
_OFFER_AGAIN_S: Final = 60.0
_MERGED_SUBJECT: Final = f"{topics.MERGED}-value"
_STATE_SUBJECT: Final = f"{topics.STATE}-value"


class SchemaSource(Protocol):
    """A Schema Registry. All calls raise `SchemaRegistryError` if it gives no answer."""

    async def schema(self, name: SchemaName) -> WriterSchema | None:
        """Return the schema with a name; None if there is none."""
        ...

    async def text_of(self, name: SchemaName) -> str:
        """Return the text that an id stands for; empty if there is none, or it imports others."""
        ...

    async def schemas_under(self, subject: str) -> dict[int, WriterSchema]:
        """Return the latest schemas of a subject, by id."""
        ...

    async def publish(
        self, subject: str, schema_text: str, format_: Format = Format.AVRO
    ) -> int | None:
        """Register a schema under a subject of ours; return its id, or None if denied."""
        ...


class OwnSchemas:
    """The ids of our schemas. That of `MergedEntity` shows whether the registry is the same.

    Attributes:
        merged_id: As the registry has last confirmed it, to any node; None if it has not.
        trouble: Why they are not registered; empty if they are, or if we may not register any.
        wanted: Set when somebody waits for the registry's word.
    """

    def __init__(self, source: SchemaSource, known: KnownSchemas) -> None:
        self.merged_id: int | None = None
        self.trouble = ""
        self._source = source
        self._known = known
        self._merged_text = (FOLDER / "dwcp.MergedEntity.avsc").read_text()
        self._lock = asyncio.Lock()
        self.wanted = asyncio.Event()
        self._checked = asyncio.Event()
        self._checked_ms: int | None = None
        self._fresh_until_s = -math.inf
        self._offer_at_s = -math.inf
        self._is_framing = False

    def frame_merged(self, merged: Record) -> bytes:
        """Return a `MergedEntity` in Confluent's wire format.

        Raises:
            SchemaRegistryError: Its schema is not registered.
        """
        if self.merged_id is None:
            raise self._unregistered()
        return frame(encode_event("MergedEntity", merged), self.merged_id)

    @property
    def is_fresh(self) -> bool:
        """Whether the registry has just been asked for `merged_id`."""
        return now_s() < self._fresh_until_s

    async def confirmed_id(self) -> int:
        """Return `merged_id` after a recent `check`; raises as `frame_merged`."""
        self._is_framing = True
        if not self.is_fresh:
            self._checked.clear()
            self.wanted.set()
            await wait_for_event(self._checked, _CONFIRM_S)
        if self.merged_id is None:
            raise self._unregistered()
        return self.merged_id

    async def check(self) -> None:
        """Register what the registry lacks, or has lost.

        Raises:
            SchemaRegistryError: It does not say whether it has lost them.
            LogError: Kafka does not.
        """
        async with self._lock:
            previous_ms, self._checked_ms = self._checked_ms, wall_ms()
            fresh_s = _FAILED_FRESH_S
            try:
                await self._known.load()
                await self._look_for_loss(previous_ms or self._checked_ms)
                fresh_s = FRESH_S
                await self._try_to_register()
            except SchemaRegistryError as error:
                if self.merged_id is None or self._offer_at_s == -math.inf:
                    self._note_trouble(error)
                raise
            finally:
                self._fresh_until_s = now_s() + fresh_s
                self._checked.set()

    async def _look_for_loss(self, before_ms: int) -> None:
        """`before_ms` is when we last tried: later records may have ids of the new registry."""
        own_id = self._known.own_id if self.merged_id is None else self.merged_id
        if own_id is None:
            return
        try:
            schema = await self._source.schema(_name(own_id))
        except SchemaRegistryError:
            # A node that has restarted goes on with the noted id, as one that kept running does.
            if self._was_merged_schema(own_id):
                self.merged_id = own_id
            raise
        if schema is not None and is_same_encoding(schema, WriterSchema.of(self._merged_text)):
            self.merged_id = own_id
            return
        if schema is None:  # a replica may lag
            is_new = self._known.own_id_age_s < LAG_S
            ask = self._id_of if is_new else self._find
            found = await ask(_MERGED_SUBJECT, self._merged_text)
            if found == own_id or (is_new and found is None):
                self.merged_id, self._offer_at_s = own_id, -math.inf
                return
        log.warning("schemas.lost", schema_id=own_id)
        self.merged_id, self._offer_at_s = None, -math.inf
        await self._known.note_loss(own_id, before_ms)

    def _was_merged_schema(self, schema_id: int) -> bool:
        """Another release may have noted the id, for another version of the schema."""
        ours = WriterSchema.of(self._merged_text)
        meanings = self._known.schemas_at(wall_ms(), _name(schema_id))
        return any(is_same_encoding(meaning, ours) for meaning in meanings)

    async def _try_to_register(self) -> None:
        try:
            await self._register()
        except SchemaRegistryError as error:
            self._note_trouble(error)
        else:
            self.trouble = ""

    async def _register(self) -> None:
        is_due = now_s() >= self._offer_at_s
        if self.merged_id is None and (is_due or self._is_framing):
            self.merged_id = await self._id_of(_MERGED_SUBJECT, self._merged_text)
        if self.merged_id is not None:
            await self._known.note_own_id(self.merged_id)
        if is_due:
            ids = [await self._id_of(_STATE_SUBJECT, text) for text in change_schemas()]
            is_complete = None not in (self.merged_id, *ids)
            self._offer_at_s = math.inf if is_complete else now_s() + _OFFER_AGAIN_S

    async def _id_of(self, subject: str, text: str) -> int | None:
        """Register a schema; if we may only read, look it up. None if it is not there."""
        try:
            schema_id = await self._source.publish(subject, text) or await self._find(subject, text)
        except SchemaRegistryError:
            if (schema_id := await self._find(subject, text)) is None:
                raise
        if schema_id is not None:
            await self._known.remember(_name(schema_id), WriterSchema.of(text))
        return schema_id

    async def _find(self, subject: str, text: str) -> int | None:
        ours, schemas = WriterSchema.of(text), await self._source.schemas_under(subject)
        return next((id_ for id_, one in schemas.items() if is_same_encoding(one, ours)), None)

    def _note_trouble(self, error: SchemaRegistryError) -> None:
        trouble = f"cannot register schemas at state.schema_registry.url: {error}"
        if trouble != self.trouble:
            log.warning("schemas.unregistered", error=str(error))
        self.trouble = trouble

    def _unregistered(self) -> SchemaRegistryError:
        if self._offer_at_s == -math.inf or self.trouble:
            return SchemaRegistryError(self.trouble or "its schema is being registered")
        return SchemaRegistryError(
            "the registry denies new schemas: register dwcp.MergedEntity.avsc under "
            f"{_MERGED_SUBJECT}, or give this account the permission"
        )


def _name(schema_id: int) -> SchemaName:
    return SchemaName(IdKind.ID, str(schema_id))
