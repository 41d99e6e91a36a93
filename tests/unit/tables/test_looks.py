"""Looks prove only what is true, and stay few."""

from random import Random

from schemas.ids import Version
from streams.state.tables.looks import LOOKS_MAX, Looks


def west(offset):
    return Version(0, "west", offset, 0)


def test_a_record_follows_what_was_merged_before_the_input_ended_at_it():
    looks = Looks()
    looks.note({3: {"west": 70}}, {0: 12}, {})
    looks.note({3: {"west": 80}}, {0: 15}, {})
    assert looks.follows(0, 12, 3, west(69))
    assert looks.follows(0, 15, 3, west(79))
    assert not looks.follows(0, 11, 3, west(69))
    assert not looks.follows(0, 14, 3, west(70))
    assert not looks.follows(1, 12, 3, west(69))
    assert not looks.follows(0, 12, 3, Version(0, "north", 0, 0))


def test_a_long_backlog_keeps_few_looks_and_proves_nothing_false():
    dice, looks, merged_before, merged = Random(0), Looks(), [], 0
    for _ in range(10 * LOOKS_MAX):
        merged += dice.randrange(3)
        looks.note({0: {"west": merged}}, {0: len(merged_before)}, {0: 0})
        merged_before += [merged] * dice.randint(1, 3)
    assert len(looks._by_partition[0]) <= LOOKS_MAX
    for offset, count in enumerate(merged_before):
        assert not looks.follows(0, offset, 0, west(count))
    for offset, count in [*enumerate(merged_before)][-LOOKS_MAX // 2 :]:
        assert looks.follows(0, offset, 0, west(count - 1))

    looks.note({0: {"west": merged}}, {0: len(merged_before)}, {0: len(merged_before)})
    assert len(looks._by_partition[0]) == 1
