"""Replays both topics over a snapshot that a partition's new owner has loaded."""

from collections.abc import Mapping

from connectors.errors import OpenTransactionError
from schemas.log_trouble import LogTruncatedError
from streams.state.partitions.appending.amender import Amender
from streams.state.partitions.appending.detour import Detour
from streams.state.partitions.applying.applier import RecordApplier
from streams.state.partitions.core import PartitionCore
from streams.state.snapshots.format import ReviewNote
from streams.topics import APPLIED, REPLICA, STATE


class RecoveryReplay:
    """The replay of a recovery applies all that the topics have beyond the snapshot.

    The order of the two topics matters, because a change's review must see what its writer had
    seen. For example, the last owner has noted that it had reviewed our log up to offset 40 when
    the replica topic stood at 70. The replay goes to that point first. Only the changes from 40 on
    are reviewed, each after the earlier copies.
    """

    def __init__(
        self, core: PartitionCore, applier: RecordApplier, amender: Amender, detour: Detour
    ) -> None:
        self._core = core
        self._applier = applier
        self._amender = amender
        self._detour = detour

    async def run(self, delivered: Mapping[str, int]) -> int:
        """Replay up to the topics' present ends, and return the number of records.

        Args:
            delivered: See `OwnedPartition.recover`.
        """
        ends = {topic: await self._readable_end(topic, delivered) for topic in APPLIED}
        await self._amender.load(self._applier.positions, ends[STATE])
        self._detour.load(ends[STATE])
        count = 0
        if note := self._core.snapshots.review_note:
            count += await self._replay_own_log(note, ends)
        for topic in APPLIED:
            count += await self._applier.replay(topic, ends[topic])
        return count

    async def _readable_end(self, topic: str, delivered: Mapping[str, int]) -> int:
        """Return a topic's end, which must not be before anything that was read of it.

        Raises:
            LogTruncatedError: Kafka has lost those records.
            OpenTransactionError: It has them, but a transaction before them is open again.
        """
        number = self._core.state.partition
        # Read before the end is asked for: the consumer goes on while Kafka answers.
        seen_end = max(self._applier.positions[topic], delivered[topic])
        end = (await self._core.context.log.end_offsets(topic))[number]
        if end >= seen_end:
            return end
        high_watermark = await self._core.high_watermark(topic)
        if high_watermark < seen_end:
            raise LogTruncatedError(topic, number, seen_end, high_watermark)
        raise OpenTransactionError(topic, number, end)

    async def _replay_own_log(self, note: ReviewNote, ends: Mapping[str, int]) -> int:
        """Replay our log, with the copies that its reviews must see."""
        applier = self._applier
        count = await applier.replay(STATE, min(note.reviewed_end, ends[STATE]))
        count += await applier.replay(REPLICA, min(note.replica_offset, ends[REPLICA]))
        count += await applier.replay_by_time(ends)
        count += await applier.replay(STATE, ends[STATE])
        # An open transaction may hide more changes, which had not seen the remaining copies.
        applier.hidden.note_high_watermark(await self._core.high_watermark(STATE), is_replay=True)
        return count
