"""A choice for old rows holds for one backlog."""

import json

import pytest

from streams.state.tables.choices import BacklogChoice
from streams.state.tables.declarations import OldRows

DAY_MS = 86_400_000
CHOICE = BacklogChoice(OldRows.LOAD, 100 * DAY_MS, "id", {0: 10})


@pytest.mark.parametrize(
    ("place", "after_days", "is_arriving", "expected"),
    [
        (("id", 0, 9), 6, False, OldRows.LOAD),
        (("id", 0, 10), 0, False, OldRows.ASK),
        (("id", 1, 0), 0, False, OldRows.ASK),
        (("recreated", 0, 9), 0, False, OldRows.ASK),
        (("id", 0, 9), 7, False, OldRows.ASK),  # read again, after deletes that may be forgotten
        (("id", 0, 10), 0, True, OldRows.LOAD),
        (("id", 0, 10), 1, True, OldRows.ASK),
    ],
)
def test_it_covers_what_was_there_or_on_its_way(place, after_days, is_arriving, expected):
    stored = BacklogChoice.from_setting(json.loads(json.dumps(CHOICE._asdict())))
    now_ms = CHOICE.chosen_ms + after_days * DAY_MS
    assert stored.of(*place, now_ms, is_arriving=is_arriving) is expected
