"""What a reader knows of one partition that it follows. Pure."""

from dataclasses import dataclass, field
from typing import Final

from connectors.kafka.cluster import Leader
from connectors.kafka.connections import Address
from connectors.kafka.fetch import PartitionData, PartitionFetch
from connectors.log import FetchedBatches
from schemas.errors import LogError

REMOTE_WAIT_MS: Final = 500  # at first, for a read from tiered storage


@dataclass(slots=True)
class Followed:
    """One partition.

    Attributes:
        ends_on_error: Its topic has no id, so after an error it may be another one of that name.
        leader: None until it is looked up, and after an error.
        replica: The id and address of the follower that is read in the leader's place.
        fetch: Its entry in requests; reset when its leader or position changes.
        large_bytes: Size of the next batch, if it did not fit into a response.
        wait_ms: How long its broker needs to return records that it is known to have.
        results: Each with the leader epoch from before it, to go back there.
    """

    offset: int
    topic_id: str
    leader_epoch: int | None
    ends_on_error: bool = False
    leader: Leader | None = None
    replica: tuple[int, Address] | None = None
    fetch: PartitionFetch | None = None
    high_watermark: int | None = None
    last_stable_offset: int | None = None
    answered_s: float | None = None
    error: LogError | None = None
    is_paused: bool = False
    has_ended: bool = False
    large_bytes: int = 0
    wait_ms: int = 0
    missing_since_s: float | None = None
    results: list[tuple[FetchedBatches, int | None]] = field(default_factory=list)

    def note_answer(self, data: PartitionData, answered_s: float) -> None:
        """Keep the parts of a `ReadStatus`; most are replaced before anybody asks for them."""
        self.high_watermark, self.last_stable_offset = data.high_watermark, data.last_stable_offset
        self.answered_s, self.error = answered_s, None
        if self.offset >= data.last_stable_offset:
            self.wait_ms = 0

    def wait_longer(self, limit_ms: int) -> None:
        """Kafka 3.6 and 3.7 cancel a read from tiered storage when the fetch's wait ends."""
        self.wait_ms = min(limit_ms, max(REMOTE_WAIT_MS, 2 * self.wait_ms))
