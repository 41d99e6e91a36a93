"""A consumer with a `LogReader` ends with the log's state, through trims and takeovers."""

import random
import tracemalloc

import pytest

from schemas.errors import ConfigError, UnknownSchemaError
from streams.service_logs.epochs import Epoch
from streams.service_logs.errors import SecondLogError
from streams.service_logs.reader import LogReader, chunk_of
from streams.service_logs.records import PIECE_BYTES, Chunk, Fence, Stamp, encode
from tests.harness.log_topics import UNKNOWN_RECORD, LogTopic, random_step, update
from tests.harness.log_vectors import batch


class Consumer:
    def __init__(self, **options):
        self.reader = LogReader(**options)
        self.state = {}
        self._positions = {}

    def read(self, topic, count=None):
        changes = []
        first = max(self._positions.get(topic, 0), topic.start_offset)
        for offset in range(first, len(topic.values))[:count]:
            self._positions[topic] = offset + 1
            if accepted := self.reader.apply(topic.values[offset], offset, topic.region):
                offsets = accepted.snapshot.offsets if accepted.snapshot else ()
                update(self.state, accepted, [chunk_of(topic.values[at]) for at in offsets])
                changes.append(accepted)
        return changes


@pytest.fixture
def east():
    topic = LogTopic("east")
    topic.opt_in()
    topic.append(1, 2, 4, 5)
    return topic


def test_only_a_consumer_that_lacks_entries_loads_the_snapshot(east):
    current = Consumer()
    current.read(east)
    east.snapshot(4)

    (accepted,) = Consumer().read(east)
    assert (accepted.snapshot.index, accepted.entries) == (4, [(1, 5, b"east 1")])
    assert current.read(east) == []
    assert current.reader.index.entry_count == 1

    east.snapshot(9, trims=False)
    (accepted,) = current.read(east)
    assert (accepted.starts_over, accepted.snapshot.index) == (True, 9)


def test_a_takeover_yields_what_differs_once_it_is_whole(east):
    consumer = Consumer()
    west = LogTopic("west")
    east.snapshot(2)
    west.take_over(east)
    east.append(6, 7)
    east.store(Fence(Epoch(2, "west")))
    consumer.read(east)

    assert consumer.read(west, -1) == []
    assert consumer.reader.superseded_by == Epoch(2, "west")
    assert consumer.read(west) == [([], range(6, 8))]
    assert consumer.reader.superseded_by is None

    west.append(6)
    east.take_over(west)
    assert consumer.read(east) == [([(1, 6, b"west 2")], range(0))]
    assert consumer.read(west) == []


def test_the_buffer_is_bounded_and_holds_no_snapshot(east):
    reader = LogReader(buffer_bytes_max=20_000)
    tracemalloc.start()
    for offset in range(1, 40):
        reader.apply(encode(Chunk.of(1, offset, bytes(PIECE_BYTES)), Stamp(1, offset)), offset)
    held_bytes, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert held_bytes < 10 * PIECE_BYTES

    east.append(*range(6, 60))
    east.snapshot(2)
    with pytest.raises(ConfigError, match="buffer_bytes_max"):
        Consumer(buffer_bytes_max=20_000).read(east)


def test_two_logs_of_one_name_are_not_mixed():
    reader = LogReader()
    reader.apply(batch(1, "1"), 3, "east")
    with pytest.raises(SecondLogError):
        reader.apply(batch(2, "1"), 0, "west")


@pytest.mark.parametrize("seed", range(30))
def test_consumers_at_any_pace_end_with_the_state_of_the_last_origin(east, seed):
    chance = random.Random(seed)
    topics = [east, LogTopic("west"), LogTopic("south")]
    consumers = {pace: Consumer() for pace in (0, 1, 4, 50)}
    for _ in range(60):
        origin = random_step(topics, chance)
        for pace, consumer in consumers.items():
            consumer.read(chance.choice(topics), pace)

    for consumer in consumers.values():
        for topic in topics:
            consumer.read(topic)
        assert consumer.state == origin.state


def test_no_entry_follows_an_unknown_schema_until_a_takeover(east):
    consumer = Consumer()
    west = LogTopic("west")
    west.take_over(east)
    east.values += [UNKNOWN_RECORD, batch(6, "1"), batch(7, "1")]
    for _ in range(2):
        with pytest.raises(UnknownSchemaError):
            consumer.read(east)

    west.append(6)
    consumer.read(west)

    assert consumer.read(east) == []
    assert consumer.state == west.state


def test_a_replacement_that_needs_more_than_the_buffer_is_an_error(east):
    east.empty_snapshot(9)
    east.append(*range(10, 60))
    consumer = Consumer(buffer_bytes_max=5_000)
    consumer.read(east)
    east.snapshot(9, trims=False)
    with pytest.raises(ConfigError, match="buffer_bytes_max"):
        consumer.read(east)
