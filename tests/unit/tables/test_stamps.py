"""The stamps of rows, in regions that exchange them in any order, against the model."""

from collections import deque
from itertools import permutations, product
from random import Random

import pytest

from schemas.changes import check_change
from schemas.clocks import stamp_wall_ms
from streams.state.tables.rows import Row, row_change
from streams.state.tables.stamps import (
    APPEND_MS_MAX,
    Current,
    Timing,
    following_stamp,
    lane_of,
    rescue_stamp,
    row_stamp,
)
from tests.harness.oracles.shared_table import HOUR_MS, SharedTable, Write

DAY_MS = 24 * HOUR_MS
AGES_MS = {
    "recent": (0, 0, 1, 5, 1_000, HOUR_MS, -1, -DAY_MS),
    "minutes": (0, 1, 30_000, 299_000, 300_000, 301_000, 600_000),
    "old": (8 * DAY_MS, 30 * DAY_MS, 30 * DAY_MS + 1, 90 * DAY_MS, 400 * DAY_MS),
    "at the limit": (7 * DAY_MS - HOUR_MS, 7 * DAY_MS - 1_200_000, 7 * DAY_MS, 8 * DAY_MS),
}
AGES_MS["any"] = sum(AGES_MS.values(), ())
PAUSES_MS = (0, 0, 1, 1_000, 1_000_000, 5 * HOUR_MS, 9 * DAY_MS)


class Region:
    """Holds one key. Of its versions `(stamp, region, offset, row)`, the greatest counts."""

    def __init__(self, name):
        self.name = name
        self.unread = (deque(), deque())
        self.latest_ms = [0, 0]
        self.log, self.shown, self.heard = [], [], {}
        self.version = None
        self.foreign = []  # the rows that it has heard of

    def load(self, partition, now_ms):
        write, version = self.unread[partition].popleft(), self.version
        timing = Timing(write.time_ms, lane_of(0, partition), self.latest_ms[partition])
        self.latest_ms[partition] = max(timing.latest_ms, min(write.time_ms, now_ms))
        current = version and Current(version[0], version[1] == self.name, version[1] > self.name)
        stamp = row_stamp(timing, current, now_ms)
        follows = version and version[3] in {earlier.row for earlier in write.follows}
        if follows and not current.is_own and (stamp or 0) <= current.stamp:
            stamp = following_stamp(timing, current.stamp, now_ms) or stamp
            self.latest_ms[partition] = max(self.latest_ms[partition], stamp_wall_ms(stamp or 0))
        if stamp is not None:
            self._append(stamp, write.row, now_ms, partition)

    def hear(self, other, now_ms):
        offset = self.heard.get(other, 0)
        self.heard[other] = offset + 1
        arriving, own = other.log[offset][0], self.version
        if own and own[1] == self.name:
            wins_tie = self.name > other.name
            if stamp := rescue_stamp(own[0], arriving[0], now_ms, wins_tie=wins_tie):
                self._append(stamp, own[3], now_ms, None)
        self.foreign.append(arriving[3])
        self._apply(arriving)

    def _append(self, stamp, row, now_ms, partition):
        assert stamp_wall_ms(stamp) <= now_ms
        change = row_change(Row("orders/a", "", "{}"), stamp, self.name, "0/0")
        for appended_ms in (now_ms, now_ms + APPEND_MS_MAX):
            assert check_change(change, appended_ms) == stamp
        previous = [version[0] for version, place in self.log if place == partition]
        assert stamp >= max(previous, default=0)
        version = (stamp, self.name, len(self.log), row)
        self.log.append((version, partition))
        self._apply(version)

    def _apply(self, version):
        self.version = max(version, self.version or version)
        self.shown.append(self.version[3])


def steps(regions):
    """Return all that can happen next, except for a new record."""
    loads = [(one.load, n) for one in regions for n, unread in enumerate(one.unread) if unread]
    return loads + [
        (one.hear, other)
        for one in regions
        for other in regions
        if one is not other and one.heard.get(other, 0) < len(other.log)
    ]


def play(seed, ages_ms):
    dice, model, now_ms = Random(seed), SharedTable(), 1_800_000_000_000
    regions = [Region(name) for name in "abc"[: dice.randint(2, 3)]]
    pauses_ms = PAUSES_MS[: dice.randint(2, len(PAUSES_MS))]
    rows = deque(range(dice.randint(2, 7)))
    for _ in range(200):
        now_ms += dice.choice(pauses_ms)
        if rows and (dice.random() < 0.4 or not steps(regions)):
            region, partition = dice.choice(regions), dice.randrange(2)
            time_ms = now_ms - dice.choice(ages_ms)
            write = Write(region.name, partition, rows.popleft(), time_ms, now_ms)
            write.follows = write.may_follow = [model.write_of("a", row) for row in region.foreign]
            now_ms += bool(write.follows)  # a row takes time to arrive
            region.unread[partition].append(model.write("a", write))
        elif steps(regions):
            step, argument = dice.choice(steps(regions))
            step(argument, now_ms)
        else:
            break
    assert not steps(regions), "the rescues do not end"
    for region in regions:
        model.note_history("a", region.shown)
    model.check({region.name: {"a": region.version[3]} for region in regions}, now_ms)


@pytest.mark.parametrize("ages", AGES_MS)
def test_regions_end_with_a_row_that_the_model_allows(ages):
    for seed in range(500):
        try:
            play(seed, AGES_MS[ages])
        except AssertionError as error:
            error.add_note(f"seed {seed}")
            raise


@pytest.mark.parametrize(
    ("ages_days", "winner"), [((200, 8), "b"), ((8, 200), "a"), ((30, 30), "b"), ((1, 30), "a")]
)
def test_neither_the_order_of_loading_nor_what_has_arrived_decides(ages_days, winner):
    start_ms = 1_800_000_000_000
    for names, pause_ms, is_heard in product(permutations("ab"), PAUSES_MS, (False, True)):
        first, second = regions = [Region(name) for name in names]
        for region in regions:
            time_ms = start_ms - ages_days["ab".index(region.name)] * DAY_MS
            region.unread[0].append(Write(region.name, 0, region.name, time_ms, time_ms))
        now_ms = start_ms + pause_ms
        first.load(0, start_ms)
        if is_heard:
            second.hear(first, now_ms)
        second.load(0, now_ms)
        while possible := steps(regions):
            step, argument = possible[0]
            step(argument, now_ms)
        assert {region.version[3] for region in regions} == {winner}, (names, pause_ms, is_heard)
