"""What a partition at position 10 does with each record that the consumer may deliver."""

import pytest

from connectors.log import LogRecord
from streams.state.partitions.applying.record_steps import RecordStep, next_step
from streams.topics import UNREADABLE

APPLY, SKIP, WAIT, REPLAY_GAP, REPLAY_DAMAGED = RecordStep
PAUSED = {"is_paused": True}
DAMAGED = {"headers": UNREADABLE}

CASES = {
    # offset, gap_from, circumstances, step
    "the next record": (10, 10, {}, APPLY),
    "the next record, whatever was before it": (10, None, {}, APPLY),
    "after a transaction's marker": (11, 10, {}, APPLY),
    "after aborted records": (50, 10, {}, APPLY),
    "after a gap that began before our position": (11, 4, {}, APPLY),
    "again after a rebalance": (4, 4, {}, APPLY),
    "after one record that another node has consumed": (11, 11, {}, REPLAY_GAP),
    "after a gap that is empty only in part": (50, 11, {}, REPLAY_GAP),
    "after a gap of which nothing is known": (11, None, {}, REPLAY_GAP),
    "the last that a catch-up has read": (9, 9, {"replayed_end": 10}, SKIP),
    "the first that it has not read": (10, 10, {"replayed_end": 10}, APPLY),
    "the last that the snapshot covers": (7, 7, {"snapshot_end": 8}, SKIP),
    "the first that it does not cover": (8, 8, {"snapshot_end": 8}, APPLY),
    "behind a pause": (11, 11, PAUSED, WAIT),
    "behind a pause and a gap": (50, 50, PAUSED, WAIT),
    "the paused record again": (10, 10, PAUSED, WAIT),
    "paused, and the snapshot covers it": (7, 7, PAUSED | {"snapshot_end": 8}, WAIT),
    "paused, and a catch-up has read it": (9, 9, PAUSED | {"replayed_end": 10}, SKIP),
    "damaged": (10, 10, DAMAGED, REPLAY_DAMAGED),
    "damaged, after a gap": (50, 50, DAMAGED, REPLAY_DAMAGED),
    "damaged, behind a pause": (11, 11, DAMAGED | PAUSED, REPLAY_DAMAGED),
    "damaged, but a catch-up has read it": (9, 9, DAMAGED | {"replayed_end": 10}, SKIP),
}


@pytest.mark.parametrize(("offset", "gap_from", "circumstances", "step"), CASES.values(), ids=CASES)
def test_the_step(offset, gap_from, circumstances, step):
    facts = {"replayed_end": 0, "snapshot_end": 0, "is_paused": False} | circumstances
    record = LogRecord(offset, 0, None, b"", facts.pop("headers", ()))

    assert next_step(record, gap_from=gap_from, position=10, **facts) is step
