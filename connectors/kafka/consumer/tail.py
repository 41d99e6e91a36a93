"""Follows some partitions with a reader of its own, or through `shared_reader` while it can."""

from connectors.kafka.consumer.batch_reader import KafkaBatchReader
from connectors.kafka.consumer.shared_reader import (
    Positions,
    ReadPosition,
    SharedReader,
    Subscription,
)
from connectors.log import FetchedBatches
from connectors.topic_ids import NO_TOPIC_ID


class Tail:
    """Starts `reader` at the positions, and closes it in the end."""

    def __init__(
        self, reader: KafkaBatchReader, shared: SharedReader, positions: Positions
    ) -> None:
        self._reader = reader
        self._shared = shared
        self._positions = positions
        self._subscription: Subscription | None = None
        reader.start()
        self._follow()

    async def read(self) -> list[FetchedBatches]:
        """As `BatchReader.read`; do not call it again after a result with an error."""
        if self._subscription is not None:
            if results := await self._subscription.take():
                return results
            self._subscription = None
            self._follow()
        results = await self._reader.read()
        if not any(result.error for result in results):
            self._advance(results)
            self._try_subscribing()
        return results

    async def close(self) -> None:
        """Release its connections."""
        if self._subscription is not None:
            self._subscription.end()
        await self._reader.close()

    def _follow(self) -> None:
        for tp, (offset, topic_id, leader_epoch) in self._positions.items():
            # With `NO_TOPIC_ID`, the reader would end at each error instead of trying again.
            expected_id = "" if topic_id == NO_TOPIC_ID else topic_id
            self._reader.follow(*tp, offset, topic_id=expected_id, leader_epoch=leader_epoch)

    def _advance(self, results: list[FetchedBatches]) -> None:
        for result in results:
            topic_id = self._reader.topic_id(*result[:2])
            position = ReadPosition(result.to_offset, topic_id, result.leader_epoch)
            self._positions[result[:2]] = position

    def _try_subscribing(self) -> None:
        if any(self._reader.status(*tp).answered_s is None for tp in self._positions):
            return  # its leader may yet refuse a position, which the main reader never names
        for tp, position in self._positions.items():
            if not position.topic_id:  # it has had no records yet
                self._positions[tp] = position._replace(topic_id=self._reader.topic_id(*tp))
        self._subscription = self._shared.subscribe(self._positions)
        if self._subscription is not None:
            for tp in self._positions:
                self._reader.unfollow(*tp)
