"""Keeps a node from mixing two histories of one origin's log."""

import structlog

from schemas.errors import PeerRefusedError
from schemas.log_trouble import HINT, LogForkedError
from streams.state.gossip.routes import OriginPartition
from streams.state.partitions.owning.manager import PartitionManager
from streams.state.snapshots.last_records import LastRecord
from streams.topics import STATE

log = structlog.get_logger(__name__)


class OriginHistories:
    """Checks that each origin's log is still the one that our offsets refer to.

    It is not if the topic was recreated, which its id shows. Nor is it after a *fork*: the origin
    lost the end of its log, and has used those offsets again. Sessions find that out (`forks`).

    A fork is noted together with our last record of that log, and counts while that stays the
    last. For example, we hold offset 7 of A, and A has another record there. Once an operator has
    accepted the loss and the log goes on, our last record is another, and the note has lapsed.
    """

    def __init__(self, partitions: PartitionManager) -> None:
        self._partitions = partitions
        self._region = partitions.view.region
        self._forks: dict[OriginPartition, tuple[LastRecord, str]] = {}  # with their descriptions
        self._disputed: dict[tuple[str, OriginPartition], LastRecord] = {}  # with which neighbour

    def check_origin(self, origin: str, log_id: str) -> None:
        """Raise `PeerRefusedError` if our offsets of an origin refer to another topic id."""
        for number, partition in self._partitions.active.items():
            if log_id and partition.log_id(origin) not in ("", log_id):
                raise PeerRefusedError(
                    "region_log",
                    f"{STATE} of {origin!r} is not the topic that {self._region!r} knows in "
                    f"partition {number}. Check that {origin} uses the right Kafka. If that was "
                    f"lost, the region must return under another name: {HINT}",
                )

    async def note_origin(self, origin: str, log_id: str) -> None:
        """Check an origin's topic id and store it, before any of its records is appended."""
        self.check_origin(origin, log_id)
        for number in self._partitions.active:
            await self._partitions.get(number).notes.store_log_id(origin, log_id)

    def note_fork(self, key: OriginPartition, via: str = "") -> None:
        """Note that an origin, or a neighbour's copy of its log, lacks our last record."""
        if (last := self._last_record(key)) is None:
            return
        error = LogForkedError(STATE, key.partition, last.offset, key.origin, self._region, via)
        if self.fork(key) != str(error):
            log.error("gossip.forked", **key._asdict(), text=str(error))
        self._forks[key] = (last, str(error))
        self._disputed[via or key.origin, key] = last

    def fork(self, key: OriginPartition) -> str:
        """Describe the fork of a partition of an origin's log; empty if there is none."""
        if key not in self._forks:
            return ""
        last, description = self._forks[key]
        return description if self._last_record(key) == last else ""

    def has_other_history(self, peer: str, partition: int) -> bool:
        """Tell whether a neighbour is known to lack our last record of some origin's log."""
        owned = self._partitions.active.get(partition)
        return owned is not None and any(
            self._disputed.get((peer, OriginPartition(origin, partition))) == last
            for origin, last in owned.last_records.items()
        )

    def _last_record(self, key: OriginPartition) -> LastRecord | None:
        owned = self._partitions.active.get(key.partition)
        return owned.last_records.get(key.origin) if owned else None
