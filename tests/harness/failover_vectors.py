"""Topics of logs with failover, and what Python's reader makes of them, for the reader in Go."""

import json
import random
from dataclasses import replace
from unittest.mock import patch

from schemas.errors import UnknownSchemaError
from schemas.registry import encode_event
from streams.service_logs import records
from streams.service_logs.epochs import Ancestor, Epoch, Lineage
from streams.service_logs.errors import SecondLogError
from streams.service_logs.reader import LogReader
from streams.service_logs.records import Append, Chunk, Fence, Part, Snapshot, encode
from streams.service_logs.topic_reader import TopicReader
from tests.harness.log_topics import UNKNOWN_RECORD, LogTopic
from tests.harness.repository import ROOT

PATH = ROOT / "clients" / "go" / "testdata" / "log-failover-vectors.json"


def consumed(topic, start=0, stop=None):
    return [(topic.region, *record) for record in enumerate(topic.values)][start:stop]


def examples():
    east = LogTopic("east")
    east.opt_in()
    east.append(1, 2, 4)
    east.snapshot(2)
    logs = {
        "trimmed start": consumed(east, east.start_offset),
        "copy that was away": consumed(east, 0, 2) + consumed(east, east.start_offset),
    }
    west = LogTopic("west")
    west.take_over(east)
    east.append(5)
    east.store(Fence(Epoch(2, "west")))
    west.snapshot(9)
    before = consumed(east)
    east.take_over(west)
    logs["takeover, bridge and way back"] = before + consumed(west) + consumed(east, len(before))
    west.empty_snapshot(12)
    west.append(13)
    west.snapshot(12)
    logs["replaced empty snapshot"] = consumed(west)
    west.values += [UNKNOWN_RECORD, west.values[-1]]
    west.take_over(east)
    logs["unknown schema and forced takeover"] = consumed(west)
    return logs | {"racing writers": random_log(1, step_count=12)}


class UnrulyTopic:
    """Its writers race, are stale or stop midway."""

    def __init__(self, region, chance):
        self.region = region
        self.values = []
        self.cuts = [0]
        self._chance = chance
        self._reader = TopicReader()
        self._in_flight = []

    def step(self):
        writers = [self._batch, self._snapshot, self._trim, self._opt_in, self._take_over]
        (writer,) = self._chance.choices([*writers, self._fence], [60, 14, 14, 20, 4, 1])
        self._in_flight.append(writer(self._reader.latest))
        while self._in_flight and self._chance.random() < 0.85:
            bodies = self._chance.choice(self._in_flight)
            if body := next(bodies, None):
                self._store(body)
            else:
                self._in_flight.remove(bodies)

    def _store(self, body):
        value = body if isinstance(body, bytes) else encode(body, self._reader.latest.stamp)
        if self._chance.random() < 0.01:
            value = value[:-1]
        elif self._chance.random() < 0.003:
            value = UNKNOWN_RECORD
        self._reader.apply(records.parse(value), len(self.values))
        self.values.append(value)
        if trim := self._reader.history.trim:
            self.cuts.append(trim.offset)

    def _batch(self, history):
        choice = self._chance.choice
        previous = max(0, history.index.last_index - choice([0, 0, 0, 0, 1, 3, -1]))
        leader_term = max(1, history.index.leader_term + choice([-1, 0, 0, 1]))
        term = leader_term - choice([0, 0, 1])
        entries = [
            {"term": term, "index": previous + step, "data": choice([b"x", b"x", b"y"])}
            for step in choice([[1], [1, 2, 3], [2, 5]])
        ]
        plain = {"log": "r", "leader_term": leader_term, "entries": entries}
        plain["previous_term"] = choice([None, None, term])
        batch = plain | {"previous_index": choice([previous, previous, None])}
        data = records.encode_batch(batch)
        upload = self._chance.getrandbits(20)
        forms = [
            [encode(Append(batch), history.stamp)],
            [encode_event(records.BATCH, plain)],
            [encode_event(records.SPARSE_BATCH, batch)],
            [
                Part(upload, 0, is_last=False, data=data[:5]),
                Part(upload, 1, is_last=True, data=data[5:]),
            ],
        ]
        return iter(choice(forms))

    def _snapshot(self, history):
        index = max(1, history.index.last_index - self._chance.randint(-2, 6))
        term = (history.index.point_up_to(index).term or 1) + self._chance.choice([0, 0, 0, 2, -1])
        return self._upload(index, term)

    def _upload(self, index, term):
        upload = self._chance.getrandbits(20)
        if self._chance.random() < 0.4:
            yield Chunk.of(upload, 0, b"")
            yield Snapshot(upload, index, term, 0, "")
            return
        yield Chunk.of(upload, 0, b"a")
        yield replace(Chunk.of(upload, 1, b"b"), data=self._chance.choice([b"b"] * 20 + [b"c"]))
        yield Snapshot(upload, index, term, 2, "")

    def _trim(self, history):
        return iter([encode(history.checkpoint(trims=True) or records.Mark(), history.stamp)])

    def _opt_in(self, _):
        yield records.OptIn(Epoch(1, self.region))

    def _fence(self, history):
        yield Fence(Epoch(history.epoch.number + self._chance.choice([0, 1]), "south"))

    def _take_over(self, history):
        floor = history.index.sealed or history.index.floor
        taken = Ancestor(history.epoch, history.position, history.index.last_index)
        lineage = Lineage(Epoch(history.epoch.number + 2, self.region), (taken,), (Epoch(1, "x"),))
        yield records.Begin(lineage, floor, history.index.leader_term)
        yield from self._batch(self._reader.latest)
        if floor.term is not None:
            yield from self._upload(floor.index, floor.term)
        if self._chance.random() < 0.5:
            yield from self._snapshot(self._reader.latest)
        yield records.Open(self._reader.latest.index.end)


def random_log(seed, step_count=100):
    """Return the records of two topics, mixed, without those that a trim took from the consumer."""
    chance = random.Random(seed)
    queues = []
    for region in ("east", "west"):
        topic = UnrulyTopic(region, chance)
        for _ in range(step_count):
            topic.step()
        cut = chance.choice(topic.cuts)
        read_before = chance.choice([0, chance.randint(0, cut), cut])
        queues.append(consumed(topic, 0, read_before) + consumed(topic, cut))
    turns = [queue for queue in queues for _ in queue]
    if chance.random() < 0.5:
        chance.shuffle(turns)
    return [queue.pop(0) for queue in turns]


def outcome(reader, topic, offset, value):
    held, _ = reader.index.locate(0, 10_000)
    try:
        accepted = reader.apply(value, offset, topic)
    except (SecondLogError, UnknownSchemaError):
        return "error"
    words = [f"{reader.ignored_records} ignored"]
    if reader.superseded_by:
        words.append(f"superseded by {reader.superseded_by}")
    if accepted is None:
        return ", ".join(words)
    if accepted.starts_over:
        words.append("starts over")
    elif dropped_count := sum(index in accepted.dropped for index in held):
        words.append(f"drops {dropped_count}")
    if snapshot := accepted.snapshot:
        offsets = " ".join(map(str, snapshot.offsets))
        words.append(f"loads {snapshot.term}@{snapshot.index} from [{offsets}]")
    words += [f"adds {term}@{index} {data.decode()}" for term, index, data in accepted.entries]
    return ", ".join(words)


def _without_checksums(held, new):
    """Go starts over with each new history, where Python finds the entries that both share."""
    return new.floor.index if held.is_empty and new.floor.term is None else None


@patch("streams.service_logs.reader._last_shared_index", _without_checksums)
def text(logs):
    lines = []
    for name, log in logs.items():
        reader = LogReader()
        rows = [
            {"topic": topic, "offset": offset, "value": value.hex()}
            | {"outcome": outcome(reader, topic, offset, value)}
            for topic, offset, value in log
        ]
        lines.append(f"{json.dumps(name)}: {json.dumps(rows)}")
    return "{\n" + ",\n".join(lines) + "\n}\n"
