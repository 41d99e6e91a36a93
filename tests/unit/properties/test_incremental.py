"""What is decoded or stored incrementally equals what is decoded or stored whole."""

import random
from io import BytesIO

import pytest
from aiokafka.protocol.types import Array, Int8, Int32, Schema, String
from hypothesis import given
from hypothesis import strategies as st

from connectors.kafka.protocol.wire import Remembered, TopicRows, UsualTail
from connectors.log import LogRecord
from streams.mirror.groups.rotation import PER_ROUND_MIN, RECENT_ROUNDS, ROUNDS, Rotation
from streams.mirror.positions.offset_map import OffsetMap, Span
from streams.mirror.positions.records import (
    Position,
    map_record,
    map_update,
    position_record,
    read_positions,
)

PLACE, POSITION = ("orders", 0), Position(0, "source", "target")
NUMBERS = st.integers(-1, 1)


@given(st.lists(st.tuples(st.integers(0, 2), st.lists(st.integers(0, 1), max_size=2))))
def test_remembered_entries_are_never_stale(entries):
    array = Array(Remembered(Schema(("key", Int8)), Schema(("values", Array(Int8)))))
    assert array.decode(BytesIO(array.encode(entries))) == entries


@given(st.lists(st.tuples(st.text(max_size=3), st.lists(st.tuples(NUMBERS, NUMBERS), max_size=3))))
def test_topic_rows_agree_with_aiokafka(topics):
    generic = Array(("topic", String("utf-8")), ("rows", Array(("a", Int8), ("b", Int32))))
    assert TopicRows(">bi").encode(topics) == generic.encode(topics)
    assert TopicRows(">bi").decode(BytesIO(generic.encode(topics))) == topics


@given(st.lists(st.tuples(NUMBERS, st.sampled_from([None, "", "usual", "usually"]), NUMBERS)))
def test_entries_with_and_without_the_usual_tail_agree_with_aiokafka(entries):
    tail = (("text", String("utf-8")), ("code", Int8))
    encoded = Array(("number", Int32), *tail).encode(entries)
    assert Array(UsualTail(">i", Schema(*tail), ("usual", 0))).decode(BytesIO(encoded)) == entries


class CompactedSlot:
    def __init__(self):
        self.records, self.end, self.size_bytes = {}, 0, 0
        self.append(position_record("east", PLACE, POSITION))

    def append(self, record):
        self.records[record.key] = LogRecord(self.end, 0, *record[:3])
        self.end += 1
        self.size_bytes += record.size_bytes

    def save(self, offset_map):
        self.append(map_update("east", PLACE, POSITION, offset_map))
        offset_map.note_saved()

    def read(self):
        return read_positions("east", self.records.values())[1][PLACE]


@pytest.mark.parametrize("seed", range(3))
def test_increments_restore_the_map_for_a_fraction_of_the_bytes(seed):
    dice, slot, offset_map = random.Random(seed), CompactedSlot(), OffsetMap()
    source = target = whole_bytes = 0
    for step in range(200):
        source = 0 if step == 150 else source  # the source was truncated
        for _ in range(300 if step == 50 else dice.randint(1, 6)):
            offset_map.add_transaction([Span(source, source + 2, target, 2)])
            source, target = source + 2, target + dice.choice((2, 3, 3, 9))
        slot.save(offset_map)
        whole_bytes += map_record("east", PLACE, POSITION, offset_map).size_bytes
        assert slot.read().spans == offset_map.spans
        if dice.random() < 0.02:  # a restart
            offset_map = slot.read()
    assert slot.size_bytes < whole_bytes / 5


def test_a_whole_map_from_an_older_release_overrides_increments():
    spans = [Span(number, number + 1, 2 * number, 1) for number in range(10)]
    slot, offset_map = CompactedSlot(), OffsetMap(spans)
    slot.save(offset_map)
    offset_map.add(Span(10, 11, 20, 1))
    slot.save(offset_map)
    assert slot.read().increment_count == 1
    slot.append(map_record("east", PLACE, POSITION, OffsetMap(spans)))
    assert slot.read().spans == spans


@pytest.mark.parametrize("count", [1, 17, 1_001])
def test_every_group_has_its_turn(count):
    rotation, names = Rotation(), {*map(str, range(count))}
    assert rotation.due(names) == names
    assert {name for _ in range(ROUNDS) for name in rotation.due(names)} == names


@pytest.mark.parametrize("count", [PER_ROUND_MIN, 200])
def test_a_change_postpones_a_groups_turn_only_among_many(count):
    rotation, names = Rotation(), {*map(str, range(count))}
    rotation.due(names)
    rotation.note_changes(names)

    rounds = [rotation.due(names) for _ in range(RECENT_ROUNDS + ROUNDS)]

    assert rounds[0] == (set() if count > PER_ROUND_MIN else names)
    assert set().union(*rounds) == names
