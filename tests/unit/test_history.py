"""Typed times, and the checkpoints that weeks of writes leave."""

import pytest

from schemas.errors import InvalidChangeError
from schemas.past_times import past_time_ms, time_text
from streams.state.history.checkpoints import Checkpoints, KeptCheckpoint, Schedule

HOUR_MS = 3_600_000
NOON_MS = 1_798_891_200_000
SIZE_BYTES = 1_000


@pytest.mark.parametrize(
    ("text", "time"),
    [
        ("10m ago", "11:50:00.000"),
        ("1h30m ago", "10:30:00.000"),
        (" 2 Hours 5 seconds  ago", "09:59:55.000"),
        ("2027-01-02T11:04:05.678901Z", "11:04:05.678"),
        ("2027-01-02 11:04 utc", "11:04:00.000"),
        ("2027-01-02 11:04:05 +0100", "10:04:05.000"),
        ("2027-01-02T01:04:05,5-05:30", "06:34:05.500"),
    ],
)
def test_times_are_read_as_people_type_them(text, time):
    assert time_text(past_time_ms("--at", text, NOON_MS)) == f"2027-01-02T{time}Z"


@pytest.mark.parametrize(
    "text",
    [
        *("", "10m", "-10m", "11:04", "11:04Z", "yesterday", "1798891200", "1 month ago"),
        *("2027-01-02", "2027-01-02 11:04", "2027-01-02 11:04 CST", "2027-02-30T00:00Z"),
        *("01/02/2027 11:04Z", "10ms ago", "1.5h ago"),
    ],
)
def test_an_unclear_time_is_refused(text):
    with pytest.raises(InvalidChangeError, match="--at"):
        past_time_ms("--at", text, NOON_MS)


@pytest.mark.parametrize(
    "text", ["999999d ago", "0001-01-01T00:00+23:00", "9999-12-31T23:59-23:00"]
)
def test_any_time_that_is_read_can_be_shown(text):
    assert time_text(past_time_ms("--at", text, NOON_MS)).endswith("Z")


@pytest.mark.parametrize("retention_hours", [168, 48, 12])
@pytest.mark.parametrize("hourly_bytes", [0, 20, 400, 10_000])
def test_checkpoints_cover_the_history_and_take_little_disk(retention_hours, hourly_bytes):
    schedule, notes = Schedule.of(24, retention_hours), [Checkpoints()] * 4
    for hour in range(600):
        now_ms = NOON_MS + hour * HOUR_MS
        beginning_ms = now_ms - schedule.history_ms
        for partition, stored in enumerate(notes):
            note = Checkpoints.decode(stored.encode().decode())
            note = note._replace(log_bytes=note.log_bytes + hourly_bytes)
            if note.is_due(schedule, partition, now_ms):
                written = KeptCheckpoint("", now_ms, hour, hour + 1, SIZE_BYTES, {})
                note = note._replace(kept=(*note.kept, written), log_bytes=0)
            note = notes[partition] = note.needed_from(beginning_ms)
            oldest = note.last_by(max(beginning_ms, NOON_MS))
            assert now_ms - oldest.time_ms < retention_hours * HOUR_MS
        snapshots = sum(len(note.kept) for note in notes) / len(notes)
        if retention_hours == 168:
            assert snapshots <= (
                1.25 if not hourly_bytes else 2 + 24 * hourly_bytes / 3 / SIZE_BYTES
            )
            assert snapshots <= 1.25 + min(hour, 168) * hourly_bytes / 3 / SIZE_BYTES
