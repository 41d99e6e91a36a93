"""What the partitions of a node share."""

from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Protocol

from connectors.encryption import Encryption
from connectors.log import Log, LogRecord
from connectors.shared_transactions import SharedTransactions
from schemas.registry import Record
from streams.monitoring.histogram import Histogram
from streams.state.partitions.bulk_reader import BulkReader
from streams.state.partitions.detour_costs import Detours
from streams.state.partitions.log_ends import LogEnds
from streams.state.partitions.recent_letters import RecentLetters
from streams.state.partitions.view import StateView
from streams.state.records.dead_letter_writer import DeadLetterWriter
from streams.state.records.schema_ids import SchemaIds
from streams.state.snapshots.store import RequireLevel


class ArrivalGuard(Protocol):
    """May append to our log before other regions' writes are stored here; raises `DwcpError`."""

    async def before_records(
        self, partition: int, origin: str, records: Iterable[LogRecord]
    ) -> None:
        """Look at new records of an origin's log, and at previews."""
        ...

    async def before_entities(self, partition: int, entities: Iterable[Record]) -> None:
        """Look at the `SnapshotEntity` records of a state transfer."""
        ...


@dataclass(frozen=True, slots=True)
class PartitionContext:
    """The collaborators of all partitions, and their counts since the node started.

    Attributes:
        transactions: For writes with a key or condition.
        schema_ids: Of the region's Schema Registry; None if none is configured.
        encryption: The node's keys, if it has any.
        on_transferred: Called with a partition when a state transfer has become durable.
        detours: Of misplaced changes.
        changes: Changes applied, by origin.
        superseded: Those of them that have lost by their timestamps, by origin.
        duplicates: Records that came again and were ignored, by origin.
        visible_ms: Produce-to-visible times of other regions' changes.
    """

    log: Log
    bulk: BulkReader
    log_ends: LogEnds
    transactions: SharedTransactions
    view: StateView
    letters: DeadLetterWriter
    recent_letters: RecentLetters
    schema_ids: SchemaIds | None
    encryption: Encryption | None
    require_level: RequireLevel
    changes: Counter[str]
    on_transferred: list[Callable[[int], None]] = field(default_factory=list)
    guards: list[ArrivalGuard] = field(default_factory=list)
    detours: Detours = field(default_factory=Detours)
    superseded: Counter[str] = field(default_factory=Counter)
    duplicates: Counter[str] = field(default_factory=Counter)
    visible_ms: Histogram = field(default_factory=Histogram)
