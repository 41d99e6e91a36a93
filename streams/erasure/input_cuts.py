"""Tells the records of a table's input that precede an erasure from those that follow it. Pure.

A record behind the input's end at the erasure takes effect, whatever its timestamp. Timestamps
decide where offsets cannot: for a table that is added later, or an input that is recreated. A
change event also needs a later `source.ts_ms`, so that no snapshot brings the row back. A table
that is first added after the request is forgotten has no cut, and loads all that its input holds.
"""

from collections.abc import Mapping

from pydantic import BaseModel, ConfigDict

from streams.erasure.subjects import Fingerprint
from streams.state.tables.erasures import InputRecord


class InputCut(BaseModel):
    """Where an input ended when its region carried a request out.

    A record's time may be its event's, so offsets decide wherever they are known.

    Attributes:
        made_ms: Of the request.
        topic_id: Of the input; None if it was absent, or was not a table's yet.
        ends: By partition; None if Kafka did not tell.
        is_copy: A mirror fills the input, so earlier records may arrive behind its ends.
    """

    model_config = ConfigDict(frozen=True, defer_build=True)

    subject: Fingerprint
    made_ms: int
    topic_id: str | None = None
    ends: Mapping[int, int | None] = {}
    is_copy: bool = False

    def precedes(self, record: InputRecord, *, is_copy: bool) -> bool:
        """Tell whether one of the subject's records was written after the erasure.

        The input `is_copy` if a mirror has filled it by now, as a failback does after the cut.
        """
        if record.event_ms is not None and record.event_ms <= self.made_ms:
            return False
        is_later = record.time_ms > self.made_ms
        end = self.ends.get(record.partition, 0)
        if record.topic_id != self.topic_id or end is None:
            return is_later
        # A dead letter may be of an earlier topic with the same name.
        may_be_earlier = self.is_copy or is_copy or record.is_replayed
        return record.offset >= end and (is_later or not may_be_earlier)
