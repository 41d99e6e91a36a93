"""The `Output` of `dwcp.merged`, which has one record for every entity."""

import contextlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

from connectors.ciphertext.clear_text import is_clear_merged
from connectors.encryption import Encryption
from connectors.log import Log, NewRecord, PartitionOffsets, TopicSpec
from schemas.errors import SchemaRegistryError
from schemas.safe_text import safe_text
from streams.state.crdt.entity import Entity
from streams.state.merged.comparison import Comparison
from streams.state.merged.layout import TopicLayout
from streams.state.merged.output import LeftOutError, ReadContents
from streams.state.merged.records import (
    document_text,
    encode_value,
    entity_id_of,
    merged_record,
    merged_value,
)
from streams.state.merged.takeover import prepare_topic
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.partitions.view import StateView
from streams.state.records.own_schemas import OwnSchemas
from streams.state.snapshots.format import MergedNote
from streams.topics import MERGED


class EntityOutput:
    """See `Output`.

    Args:
        log_: The region's Kafka.
        owned: The partition.
        view: Has the services' own merge functions, and what readers have rendered.
        framing: Has the schema id, if records begin with one.
        prepared: From before the takeover; it listens to the entities until it is used.
        encryption: Knows the key-spaces whose clear text the topic's readers must not get.
    """

    is_waiting = False

    def __init__(
        self,
        log_: Log,
        owned: OwnedPartition,
        view: StateView,
        framing: OwnSchemas | None,
        prepared: Comparison | None,
        encryption: Encryption | None,
    ) -> None:
        self._log = log_
        self._owned = owned
        self._state = owned.state
        self._merges = view.merges
        self._rendered = None if view.opened else view.document  # readers get it decrypted
        self._framing = framing
        self._encode = framing.frame_merged if framing else encode_value
        self._prepared = prepared
        self._encryption = encryption
        self._comparison: Comparison | None = None
        self._schema_id: int | None = None  # with which the topic was compared

    @property
    def note(self) -> MergedNote:
        """See `Output`."""
        return self._owned.notes.merged

    async def store_note(self, note: MergedNote) -> None:
        """See `Output`."""
        await self._owned.notes.store_merged(note)

    async def begin(self) -> None:
        """See `Output`."""
        if self._framing is not None:
            self._schema_id = await self._framing.confirmed_id()

    async def prepare(self, spec: TopicSpec, waited_s: float) -> TopicLayout:
        """See `Output`."""
        del waited_s
        await prepare_topic(self._log, spec, self.note)
        return TopicLayout((await self._log.topic_ids([MERGED]))[MERGED])

    async def confirm(self) -> None:
        """See `Output`."""
        if self._framing is not None and await self._framing.confirmed_id() != self._schema_id:
            raise SchemaRegistryError(
                f"the registry has lost its data, so {MERGED} is filled again"
            )

    def forget(self) -> None:
        """See `Output`."""
        self._take_prepared()
        self._comparison = None

    @contextlib.contextmanager
    def following(self, on_changed: Callable[[str], None]) -> Iterator[None]:
        """See `Output`."""
        listeners = self._state.listeners
        listeners.append(on_changed)
        try:
            yield
        finally:
            listeners.remove(on_changed)

    async def read(
        self, layout: TopicLayout, bounds: Mapping[int, PartitionOffsets]
    ) -> ReadContents:
        """See `Output`."""
        number, topic_id = self._owned.number, layout.topic_id
        own, comparison = bounds[number], self._take_prepared()
        if comparison is None or not comparison.can_resume(topic_id, own, self._schema_id):
            comparison = Comparison(self._state, topic_id, own)
        await comparison.read(self._log, own.high_watermark)
        self._comparison = comparison
        read = comparison.contents
        deletes = {number: read.last_delete} if read.last_delete else {}
        return ReadContents(
            read.highest_version, read.has_foreign_records, deletes, read.next_offset
        )

    async def outdated_ids(self) -> Iterable[str]:
        """See `Output`."""
        comparison, self._comparison = self._comparison, None
        assert comparison is not None, "the topic is read first"
        return await comparison.outdated_ids(self._state, self._merges, self._encode)

    def is_ours(self, key: bytes) -> bool:
        """See `Output`. This topic is never keyed."""
        del key
        return True

    def doubt(self, key: bytes) -> str:
        """See `Output`."""
        return entity_id_of(key)

    def records(self, entity_id: str, entity: Entity | None, version: int) -> Sequence[NewRecord]:
        """See `Output`."""
        if entity is None or not entity.is_visible:
            return (merged_record(entity_id, self._state.expiry.absence(entity), version),)
        try:
            document = document_text(entity, self._merges, self._rendered)
            value = merged_value(entity, version, document, self._encode)
        except (TypeError, ValueError, RecursionError) as error:
            raise LeftOutError(f"is no JSON ({safe_text(error)}): correct state.merges") from error
        is_encrypted = self._encryption is not None and self._encryption.covers(entity_id)
        if is_encrypted and is_clear_merged(document):
            raise LeftOutError("has clear text in an encrypted key-space: put it again at a node")
        return (merged_record(entity_id, value, version),)

    def note_taken(self, taken: Mapping[str, Sequence[NewRecord]]) -> None:
        """See `Output`."""

    def _take_prepared(self) -> Comparison | None:
        prepared, self._prepared = self._prepared, None
        if prepared is not None:
            self._state.listeners.remove(prepared.doubt)
        return prepared
