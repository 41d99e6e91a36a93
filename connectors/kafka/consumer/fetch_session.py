"""An incremental fetch session with one broker (KIP-227). Pure.

A request names only the partitions whose position has changed. The broker still checks all others
as if they were named, and leaves out of its response those with nothing new.
"""

from collections.abc import Collection, Sequence
from typing import Final

from connectors.kafka.protocol.fetch import (
    NO_SESSION,
    Fetch,
    FetchResponse,
    PartitionData,
    PartitionFetch,
)
from connectors.log import TopicPartition

PARTITIONS_MIN: Final = 8  # fewer are not worth one of the broker's 1,000 sessions
# FETCH_SESSION_ID_NOT_FOUND, INVALID_FETCH_SESSION_EPOCH, FETCH_SESSION_TOPIC_ID_ERROR
SESSION_ERRORS: Final = frozenset({70, 71, 106})
_EPOCH_MAX: Final = (1 << 31) - 1


class FetchSession:
    """Call `request`, then `complete`; a request that is never completed ends the session.

    Unless a session `is_wanted`, each request is a full one and leaves none at the broker.
    """

    def __init__(self, *, is_wanted: bool = True) -> None:
        self._is_wanted = is_wanted
        self._names: dict[str, str] = {}  # of its topics, by id
        self._id = self._next_epoch = self._sent_epoch = 0
        self._fetches: dict[TopicPartition, PartitionFetch] = {}
        self._ordered: list[PartitionFetch] = []
        self._unchanged: dict[
            TopicPartition, PartitionData
        ] = {}  # what being left out of a response means

    @property
    def is_incremental(self) -> bool:
        """Whether the last request relied on the session."""
        return self._sent_epoch > 0

    @property
    def topic_ids(self) -> Collection[str]:
        """Of all topics that it has fetched since its last full request."""
        return self._names.keys()

    def request(
        self,
        fetches: Sequence[PartitionFetch],
        wait_ms: int,
        bytes_max: int,
        *,
        in_order: bool,
        rack: str = "",
    ) -> Fetch:
        """Return a request; `in_order` makes it a full one: sessions have their own order."""
        if self._next_epoch and not in_order and fetches == self._ordered:  # as while all is idle
            self._sent_epoch, self._next_epoch = self._next_epoch, 0
            session = (self._id, self._sent_epoch)
            return Fetch([], wait_ms, bytes_max, session=session, names=self._names, rack=rack)
        self._ordered = [*fetches]
        before, self._fetches = self._fetches, {fetch[:2]: fetch for fetch in fetches}
        changed = [fetch for tp, fetch in self._fetches.items() if before.get(tp) != fetch]
        has_new_id = any(before.get(f[:2], f).topic_id != f.topic_id for f in changed)
        epoch, self._next_epoch = 0 if in_order or has_new_id else self._next_epoch, 0
        if not epoch:
            before, changed, self._unchanged, self._names = {}, [*fetches], {}, {}
            epoch = 0 if self._is_wanted and len(fetches) >= PARTITIONS_MIN else NO_SESSION[1]
        self._names.update((fetch.topic_id, fetch.topic) for fetch in changed)
        forgotten = [before[tp] for tp in before.keys() - self._fetches.keys()]
        for fetch in forgotten:
            self._unchanged.pop(fetch[:2], None)
        self._sent_epoch = epoch
        return Fetch(
            changed,
            wait_ms,
            bytes_max,
            session=(self._id, epoch),
            forgotten=forgotten,
            names=self._names,
            rack=rack,
        )

    def closing_request(self) -> Fetch | None:
        """Forget the session, and return the request that ends it at the broker, if it has one."""
        session_id, self._id, self._next_epoch = self._id, 0, 0
        return Fetch([], 0, 0, session=(session_id, NO_SESSION[1])) if session_id else None

    def complete(self, response: FetchResponse) -> dict[TopicPartition, PartitionData]:
        """Return what a full response would have held."""
        if response.error_code:
            return {}
        self._id = response.session_id  # 0 if the broker has no room for a session
        self._next_epoch = self._sent_epoch % _EPOCH_MAX + 1 if self._id else 0
        if not self._id or (response.throttle_time_ms and not response.partitions):
            return response.partitions  # a throttled response is empty, and confirms nothing
        for tp, data in response.partitions.items():
            if data.error_code or data.diverging:
                self._unchanged.pop(tp, None)
            else:
                watermarks = (data.high_watermark, data.last_stable_offset)
                self._unchanged[tp] = PartitionData(
                    0, *watermarks, [], b"", None, start_offset=data.start_offset
                )
        return self._unchanged | response.partitions
