"""What a publisher has to know of the topic that it writes. Pure."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import NamedTuple, Protocol

from connectors.log import LogRecord, NewRecord, PartitionOffsets, TopicSpec
from schemas.errors import DwcpError
from streams.state.crdt.entity import Entity
from streams.state.merged.layout import TopicLayout
from streams.state.snapshots.format import MergedNote


class LeftOutError(DwcpError):
    """An entity cannot be written. The message follows its name, and holds none of its values."""


class Delete(NamedTuple):
    """A tombstone's key, and the Unix time at which it was written."""

    key: bytes
    time_s: float


class ReadContents(NamedTuple):
    """What was read of one publisher's records; see `TopicContents`.

    Attributes:
        last_deletes: By partition.
        next_offset: Only of a topic that is not keyed.
        last_records: By partition; only of a keyed topic.
        misplaced: A partition of a keyed topic that has a key of another.
    """

    highest_version: int
    has_foreign_records: bool
    last_deletes: Mapping[int, Delete]
    next_offset: int = 0
    last_records: Mapping[int, LogRecord] = {}
    misplaced: int | None = None


class Output(Protocol):
    """Turns the entities of one partition into records. Its coroutines raise `DwcpError`."""

    @property
    def note(self) -> MergedNote:
        """What the partition's owners have last stored about the topic."""
        ...

    @property
    def is_waiting(self) -> bool:
        """Whether entities are left out for something that should come in a moment."""
        ...

    async def store_note(self, note: MergedNote) -> None:
        """Replace `note`, which also proves that the partition is still ours."""
        ...

    async def begin(self) -> None:
        """Begin an attempt."""
        ...

    async def prepare(self, spec: TopicSpec, waited_s: float) -> TopicLayout | None:
        """Create or check the topic; None while it is unknown how many partitions it needs.

        Args:
            spec: The topic, if it is not keyed.
            waited_s: For how long entities have waited for it.
        """
        ...

    async def confirm(self) -> None:
        """Raise if the topic has to be compared with the entities again."""
        ...

    def forget(self) -> None:
        """Drop what was read of the topic, after an attempt has failed."""
        ...

    def following(self, on_changed: Callable[[str], None]) -> AbstractContextManager[None]:
        """Report each entity whose records may have to change, during a block."""
        ...

    async def read(
        self, layout: TopicLayout, bounds: Mapping[int, PartitionOffsets]
    ) -> ReadContents:
        """Read these partitions to their ends. In a keyed topic, also `doubt` the stray keys."""
        ...

    async def outdated_ids(self) -> Iterable[str]:
        """Return the entities whose records may differ from those that were read."""
        ...

    def is_ours(self, key: bytes) -> bool:
        """Tell whether a key of a keyed topic is this publisher's business."""
        ...

    def doubt(self, key: bytes) -> str:
        """Have a key written again even if it seems right, and return its entity's id."""
        ...

    def records(self, entity_id: str, entity: Entity | None, version: int) -> Sequence[NewRecord]:
        """Return what makes the topic right for an entity; raises `LeftOutError`."""
        ...

    def note_taken(self, taken: Mapping[str, Sequence[NewRecord]]) -> None:
        """Note that some entities' `records` are taken for writing, which may still fail."""
        ...
