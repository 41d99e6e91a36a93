"""What a reader knows of the partitions that it follows."""

import asyncio
from dataclasses import dataclass, field
from typing import Final

from connectors.errors import for_partition
from connectors.kafka.cluster import Leader
from connectors.kafka.connections import Address
from connectors.kafka.consumer.backlog import BatchSizes
from connectors.kafka.protocol.fetch import PartitionData, PartitionFetch
from connectors.log import FetchedBatches, TopicPartition
from schemas.access_errors import UnsupportedApiError
from schemas.errors import LogError, LogUnavailableError

REMOTE_WAIT_MS: Final = 500  # at first, for a read from tiered storage
LEADERS_S: Final = 15.0  # only leaders are read for so long after a follower has failed


@dataclass(slots=True)
class Followed:
    """One partition.

    Attributes:
        ends_on_error: Its topic has no id, so after an error it may be another one of that name.
        number: Counts those that the reader has followed, and so chooses its connection.
        is_asked: A fetch of it is in flight.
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
    number: int = 0
    is_asked: bool = False
    sizes: BatchSizes = field(default_factory=BatchSizes)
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

    @property
    def address(self) -> Address:
        """Where it is read, while it has a leader."""
        assert self.leader is not None, "it has been looked up"
        return self.replica[1] if self.replica else self.leader.address

    @property
    def offsets_behind(self) -> int:
        """How much its broker is known to have for us."""
        return max(0, (self.last_stable_offset or 0) - self.offset)

    def fetch_of(self, tp: TopicPartition, bytes_max: int) -> PartitionFetch:
        """Return its entry for a request."""
        assert self.leader is not None, "it has been looked up"
        position, size = (self.offset, self.leader_epoch), max(bytes_max, self.large_bytes)
        return PartitionFetch(*tp, self.leader.topic_id, self.leader.epoch, *position, size)

    def note_answer(self, data: PartitionData, answered_s: float) -> None:
        """Keep the parts of a `ReadStatus`; most are replaced before anybody asks for them."""
        self.high_watermark, self.last_stable_offset = data.high_watermark, data.last_stable_offset
        self.answered_s, self.error = answered_s, None
        if self.offset >= data.last_stable_offset:
            self.wait_ms = 0

    def wait_longer(self, limit_ms: int) -> None:
        """Kafka 3.6 and 3.7 cancel a read from tiered storage when the fetch's wait ends."""
        self.wait_ms = min(limit_ms, max(REMOTE_WAIT_MS, 2 * self.wait_ms))


class FollowedPartitions(dict[TopicPartition, Followed]):
    """All of one reader, in the order of the next fetch.

    Attributes:
        unread: Those with results; `came` is set for each new one.
        is_wanted: The caller has read all results, and has asked for more.
        leaders_until_s: No follower is read before then.
    """

    def __init__(self) -> None:
        self.unread: dict[TopicPartition, Followed] = {}
        self.came, self.needs_leaders = asyncio.Event(), asyncio.Event()
        self.is_wanted = False
        self.leaders_until_s = 0.0

    def fail(self, tp: TopicPartition, followed: Followed, error: LogError) -> None:
        """Retry a partition if the error may pass; otherwise end it."""
        if isinstance(error, LogUnavailableError):
            self.retry(tp, followed, error)
        else:
            self.end(tp, followed, error)

    def retry(self, tp: TopicPartition, followed: Followed, error: LogError) -> None:
        """Have its leader looked up again, unless its topic may be another one by then."""
        if followed.replica:
            self.leaders_until_s = asyncio.get_running_loop().time() + LEADERS_S
        if not (followed.ends_on_error or isinstance(error, UnsupportedApiError)):
            followed.error = error
            self.look_up(followed)
        elif self.get(tp) is followed and not followed.has_ended:
            self.end(tp, followed, error)

    def look_up(self, followed: Followed) -> None:
        """Fetch no more of a partition until it has a leader again."""
        followed.leader = followed.replica = None
        self.needs_leaders.set()

    def end(self, tp: TopicPartition, followed: Followed, error: LogError) -> None:
        """Make an error a partition's last result."""
        followed.leader, followed.replica, followed.has_ended = None, None, True
        at = followed.offset
        self.queue(tp, followed, FetchedBatches(*tp, at, at, at, [], for_partition(error, tp)))

    def queue(self, tp: TopicPartition, followed: Followed, result: FetchedBatches) -> None:
        """Keep a result until it is read."""
        followed.results.append((result, followed.leader_epoch))
        self.unread[tp] = followed
        self.is_wanted = False
        self.came.set()
