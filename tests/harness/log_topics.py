"""Topics of a service log with failover, written as nodes write them, and a consumer's state."""

import hashlib
import json

from streams.service_logs.epochs import Ancestor, Epoch
from streams.service_logs.records import Append, Begin, Chunk, Open, OptIn, Snapshot, encode, parse
from streams.service_logs.topic_reader import TopicReader

UNKNOWN_RECORD = b"\xc3\x01" + bytes(9)


class LogTopic:
    """One region's topic. `state` has the data of all entries by index; a snapshot is its JSON."""

    def __init__(self, region):
        self.region = region
        self.values = []
        self.start_offset = 0
        self.state = {}
        self._reader = TopicReader()

    @property
    def history(self):
        return self._reader.latest

    def store(self, body):
        value = body if isinstance(body, bytes) else encode(body, self.history.stamp)
        self._reader.apply(parse(value), len(self.values))
        assert self._reader.refusal is None
        self.values.append(value)

    def opt_in(self):
        self.store(OptIn(Epoch(1, self.region)))

    def append(self, *indexes):
        for index in indexes:
            self.state[index] = f"{self.region} {self.history.epoch.number}"
            self._write(index)

    def snapshot(self, index, *, trims=True):
        if index > self.history.index.last_index:
            self.state[index] = f"only in a snapshot of {self.history.epoch}"
        self._upload(index)
        self.store(self.history.checkpoint(trims=trims))
        if trims:
            self.start_offset = self.history.trim.offset

    def empty_snapshot(self, index):
        upload = len(self.values)
        self.store(Chunk.of(upload, 0, b""))
        self.store(Snapshot(upload, index, 1, 0, hashlib.sha256().hexdigest()))

    def take_over(self, source):
        taken = source.history
        ancestor = Ancestor(taken.epoch, taken.position, taken.index.last_index)
        lineage = taken.lineage.successor(Epoch(taken.epoch.number + 1, self.region), ancestor, [])
        floor = taken.index.sealed or taken.index.floor
        self.state = dict(source.state)
        self.store(Begin(lineage, floor, 1))
        for index in self.state:
            if index > floor.index:
                self._write(index)
        if taken.snapshot:
            self._upload(floor.index)
        self.store(Open(taken.index.end))
        assert self.history.is_whole

    def _write(self, index):
        entry = {"term": 1, "index": index, "data": self.state[index].encode()}
        previous = {"previous_index": self.history.index.last_index, "previous_term": None}
        self.store(Append({"log": "r", "leader_term": 1, "entries": [entry], **previous}))

    def _upload(self, index):
        data = json.dumps([item for item in self.state.items() if item[0] <= index]).encode()
        upload = len(self.values)
        self.store(Chunk.of(upload, 0, data[:1]))
        self.store(Chunk.of(upload, 1, data[1:]))
        self.store(Snapshot(upload, index, 1, len(data), hashlib.sha256(data).hexdigest()))


def random_step(topics, chance):
    """Let some region append, store a snapshot or take over; return the origin's topic."""
    origin = max(topics, key=lambda topic: topic.history.epoch)
    topic = chance.choice(topics)  # deposed origins write on
    index = topic.history.index
    if topic is not origin and (index.is_empty or chance.random() < 0.15):
        topic.take_over(origin)
        return topic
    if chance.random() < 0.2:
        first = (index.sealed or index.floor).index + 1
        topic.snapshot(chance.randint(first, index.last_index + 1), trims=chance.random() < 0.7)
    else:
        topic.append(index.last_index + chance.choice([1, 1, 3]))
    return origin


def update(state, accepted, chunks):
    """Do what the manual tells a consumer to do."""
    if accepted.starts_over:
        state.clear()
    entries, dropped = accepted
    for index in dropped:
        state.pop(index, None)
    if accepted.snapshot:
        state.update(json.loads(b"".join(chunks) or "[]"))
    state.update({entry.index: entry.data.decode() for entry in entries})
