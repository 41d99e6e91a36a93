"""Regions with one partition each, whose logs, reviews and links a test moves by hand."""

import itertools

from connectors.log import LogRecord
from schemas.amendments import SWITCH
from schemas.changes import dump_document
from schemas.field_writes import field_deltas
from schemas.lifetimes import lifetime_deltas
from schemas.registry import decode_event, encode_event
from schemas.state_records import MARK
from streams.state.crdt.entity_records import vector_of
from streams.state.crdt.merging import merge_bucket
from streams.state.crdt.outcomes import Position
from streams.state.crdt.partition import BUCKET_COUNT, PartitionState
from streams.state.partitions.applying.write_reader import WriteReader
from streams.state.rules.amending import Amending
from streams.state.rules.sweeping import GarbageSweep
from streams.state.snapshots.format import (
    MANIFEST_KEY,
    SnapshotReader,
    bucket_key,
    encode_bucket,
    encode_manifest,
)
from tests.harness.events import APPENDED_MS, change

DAY_MS = 86_400_000
ENTITY = "vm-1"


def avro_change(region, written, **fields):
    """Return a change in its JSON form as a stock producer writes it in Avro."""
    entity = written.get("entity", ENTITY)
    if "document" not in written:
        content = {"operation": "patch", "deltas": field_deltas(written)}
    elif written["document"] is None:
        content = {"operation": "delete"}
    else:
        content = {"operation": "put", "document": dump_document(written["document"])}
    content["deltas"] = content.get("deltas", []) + lifetime_deltas(written)
    return change(entity, **{"origin_region": region, **content, **fields})


class Region:
    """`skew_ms` is how far its broker's clock is off; `refused` has the offsets of dead letters."""

    def __init__(self, name, world, cipher=None):
        self.name, self.world, self.cipher = name, world, cipher
        self.skew_ms = 0
        self.log = []
        self.headers = {}  # by offset
        self.refused = []
        self.state = PartitionState(0, 1)
        self.state.expiry.peers = lambda: world.regions.keys() - {name}
        self.amending = Amending(name, self.state, cipher)

    def append(self, value, headers=()):
        self.headers[len(self.log)] = headers
        self.log.append((value, self.world.now_ms + self.skew_ms))
        return len(self.log) - 1

    def write(self, written, **fields):
        return self.append(encode_event("StateChange", avro_change(self.name, written, **fields)))

    def switch(self):
        self.append(SWITCH)

    def receive(self, origin, count=None):
        """Apply the next records of a region's log, after all of our own."""
        if origin is not self:
            self.receive(self)
        start = self.state.vector.get(origin.name, 0)
        reviewer = self.amending if origin is self else None
        for offset, (value, time_ms) in itertools.islice(
            enumerate(origin.log[start:], start), count
        ):
            position = Position(origin.name, offset, time_ms)
            if self.world.has_copies:
                self._witness(
                    LogRecord(offset, time_ms, None, value, origin.headers[offset]), position
                )
            outcome = self.state.apply(value, position, reviewer)
            if origin is not self and self.name in self.state.switches:
                self.amending.note_merged(outcome.touched)
            refusals = self.amending.take_refusals() + outcome.rejected
            self.refused += [offset for _ in refusals if origin is self]

    def _witness(self, record, position):
        recent = self.amending.recent
        recent.complete_from_ms = 0
        for recent.current in WriteReader(self.name, self.state).writes_of(record, position):
            recent.add(recent.current)

    def amend(self):
        for correction in self.amending.corrections.take():
            self.append(encode_event("StateChange", correction))
        for amendment in self.amending.take():
            record = amendment.draft.to_record(amendment.entity_id)
            amendment.offset = self.append(encode_event("Amendment", record))
        self.amending.forget_applied()

    def settle(self):
        self.receive(self)
        self.amend()
        self.receive(self)

    def collect(self):
        members = self.world.regions.keys()
        neighbours = [region.state.vector for region in self.world if region is not self]
        for bucket in range(BUCKET_COUNT):
            if self.name in self.state.switches:
                GarbageSweep(self.name, self.state, self.amending).sweep(
                    bucket, members, neighbours
                )
            self.state.collect(bucket, members)

    def restart(self):
        """Go on from a snapshot."""
        self.settle()
        state = PartitionState(0, 1)
        reader = SnapshotReader(state)
        for bucket in {0, *(entity.bucket for entity in self.state.entities.values())}:
            for number, chunk in enumerate(encode_bucket(self.state, bucket, is_stored=True)):
                reader.feed(bucket_key(bucket, number), chunk)
        reader.feed(MANIFEST_KEY, encode_manifest(self.state.vector, self.name, 0))
        reader.finish()
        state.reach(state.vector)
        state.expiry.peers = self.state.expiry.peers
        state.heard_ms.update(self.state.heard_ms)
        recent = self.amending.recent  # an owner reads those from the logs again
        self.state, self.amending = state, Amending(self.name, state, self.cipher)
        self.amending.recent = recent

    def take_state(self, giver):
        """Join another region's entities, as a state transfer does."""
        self.receive(self)
        used = {e.bucket for region in (self, giver) for e in region.state.entities.values()}
        for bucket in {0, *used}:
            chunks = [decode_event(chunk)[1] for chunk in encode_bucket(giver.state, bucket)]
            self.state.note_switches(vector_of(chunks[0].get("switches", ())))
            entities = [entity for chunk in chunks for entity in chunk["entities"]]
            merge_bucket(self.state, bucket, entities, vector_of(chunks[0]["vector"]))
        self.state.reach(giver.state.vector)

    def read(self, entity_id=ENTITY):
        entity = self.state.entities.get(entity_id)
        opened = self.cipher.open_value if self.cipher else None
        return None if entity is None else entity.materialise(None, opened)


class World:
    """Iterating over it gives its regions."""

    def __init__(self, *names, merge_rules=2, cipher=None, has_copies=False):
        self.now_ms = APPENDED_MS
        self.has_copies = has_copies
        self.regions = {name: Region(name, self, cipher) for name in names}
        for region in self if merge_rules == 2 else ():
            region.switch()

    def __iter__(self):
        return iter(self.regions.values())

    def sync(self):
        """Let all regions apply everything, and return what they then agree on."""
        for region in self:
            region.settle()
        for region, origin in itertools.permutations(self, 2):
            region.receive(origin)
        first, *others = self
        for region in others:
            assert region.state.fingerprint == first.state.fingerprint
            assert region.read() == first.read()
        for region in self:
            entities = region.state.entities.values()
            assert region.state.visible_count == sum(e.is_visible for e in entities)
            assert region.state.fingerprint == sum(e.rehashed() for e in entities) % (1 << 64)
        return first.read()

    def wait(self, days):
        self.now_ms += days * DAY_MS
        for region in self:
            region.append(MARK)
        self.sync()
