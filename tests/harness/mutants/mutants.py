"""The bugs that this simulation is known to find; run by `make mutants`.

A mutant that survives means that the simulation has gone blind: break the core before you trust
the test.
"""

import json
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tests.harness.mutants.flow_mutants import FLOWING
from tests.harness.mutants.guard_mutants import GUARDS, GuardReport
from tests.harness.mutants.leak_mutants import LEAKING
from tests.harness.mutants.mirror_mutants import MIRRORING, SCRIPTED
from tests.harness.mutants.planting import Mutant, planted
from tests.harness.simulated.federation import Report, run_schedule
from tests.harness.simulated.flows import FlowReport, run_flow
from tests.harness.simulated.marked.run import MarksReport, run_marks
from tests.harness.simulated.mirror_schedule import MirrorReport, run_mirror

AnyReport = Report | FlowReport | MirrorReport | GuardReport | MarksReport
Simulation = Callable[[int], AnyReport]

_SEEDS: Final = Path(__file__).with_name("seeds.json")
_ENTITY: Final = "streams.state.crdt.entity:Entity"
_PARTITION: Final = "streams.state.crdt.partition:PartitionState"
_FIELDS: Final = "streams.state.crdt.field_types"
_RULES_1: Final = "streams.state.crdt.rules1"
_BASES: Final = "streams.state.crdt.bases:Bases"
_SNAPSHOT: Final = "streams.state.snapshots.format"
_RECORDS: Final = "streams.state.crdt.entity_records"
_REPLICATION: Final = "streams.state.records.replication"
_LIFECYCLE: Final = "streams.state.partitions.lifecycle:Lifecycle"
_RUNS: Final = "streams.state.partitions.applying.runs:RunApplier"
_APPENDER: Final = "streams.state.partitions.appending.appender:ReplicaAppender"
_SNAPSHOTS: Final = "streams.state.snapshots.store:SnapshotStore"
_OUTBOUND: Final = "transport.session.outbound:OutboundSession"
_INBOUND: Final = "transport.session.inbound:InboundSession"
_SCHEDULER: Final = "transport.amst.scheduler:SendScheduler"
_UNIT_FLOW: Final = "transport.amst.reassembly:_UnitFlow"
_APPENDING: Final = "streams.state.gossip.receiving.replica_writer:ReplicaWriter"

# A bucket's chunks share a transaction, so no crash leaves some of them. The snapshot format would
# bear that too, and its bugs show only without the transaction.
_TORN_BUCKETS: Final = Mutant(
    "each chunk has a transaction of its own",
    f"{_SNAPSHOTS}._replace",
    "await self._append(previews + records)",
    "for record in previews + records: await self._append([record])",
)

# Bugs that the simulation found in the real code, planted again.
FOUND: Final = (
    Mutant(
        "a dropped unit keeps its credit",
        f"{_APPENDING}._acknowledge",
        "if group:",
        "if group and all(one.ranges for one in group):",
    ),
    Mutant(
        "a unit that cannot be decoded is passed over",
        f"{_APPENDING}.append_some",
        "self._refuse(self.waiting.popleft(), error)",
        "self.waiting.popleft()",
    ),
    Mutant(
        "chunks are written over in place",
        f"{_SNAPSHOT}:chunk_numbers",
        "free = (number for number in itertools.count() if number not in standing)",
        "free = itertools.count()",
        unmasked_by=_TORN_BUCKETS,
    ),
    Mutant(
        "a large record met again gets another letter",
        f"{_RUNS}._refuse_too_large",
        "if self._state.reject(self._region, record.offset):",
        "if self._state.reject(self._region, record.offset) or True:",
    ),
    Mutant(
        "a stray record met again gets another letter",
        f"{_RUNS}._refuse_stray",
        "record.offset >= self.positions[REPLICA]:",
        "record.offset >= 0:",
    ),
)

# Of the data streams.
STRIPING: Final = (
    Mutant(
        "what only a dead stream held is gone",
        f"{_SCHEDULER}.lose_stream",
        "if not piece.holders and not piece.is_queued:",
        "if piece.holders and not piece.is_queued:",
    ),
    Mutant(
        "every report is believed to name all frames",
        f"{_SCHEDULER}.on_report",
        "if held.covers(p.sequence, p.sequence + 1)",
        "if held.covers(p.sequence, p.sequence)",
    ),
    Mutant(
        "a stream is closed while it holds a frame",
        f"{_SCHEDULER}.may_close",
        "and not state.held",
        "",
    ),
    Mutant(
        "a frame that was delivered may come again",
        f"{_UNIT_FLOW}.land",
        "sequence < self.next or sequence in self._ahead",
        "sequence in self._ahead",
    ),
    Mutant(
        "a unit begins with what the last one was",
        f"{_UNIT_FLOW}._deliver",
        "self._parts.clear()",
        "pass",
    ),
    Mutant(
        "frames are delivered as they come",
        f"{_UNIT_FLOW}._deliver",
        "self._ahead.pop(self.next, None)",
        "self._ahead.pop(min(self._ahead, default=0), None)",
    ),
)

MUTANTS: Final = (
    *FOUND,
    *STRIPING,
    *FLOWING,
    *MIRRORING,
    *LEAKING,
    *GUARDS,
    Mutant(
        "equal stamps: the later arrival wins",
        f"{_ENTITY}.put",
        "version <= (stamp, region, offset, index)",
        "version.stamp < stamp",
    ),
    Mutant(
        "equal stamps: the earlier arrival wins",
        f"{_ENTITY}.put",
        "version <= (stamp, region, offset, index)",
        "version.stamp <= stamp",
    ),
    Mutant(
        "put keeps older fields",
        f"{_ENTITY}._drop_hidden",
        "field.version < version",
        "field is None",
    ),
    Mutant(
        "put drops newer fields, too",
        f"{_ENTITY}._drop_hidden",
        "field.version < version",
        "field.version",
    ),
    Mutant(
        "a patch older than the document is applied",
        f"{_RULES_1}:apply_delta",
        "write.version < document_version:",
        "write.version is None:",
    ),
    Mutant(
        "delete forgets its tombstone",
        f"{_ENTITY}.put",
        "self._store(version,",
        "self._store(None if document is None else version,",
    ),
    Mutant(
        "fields are laid in the order of their paths",
        "streams.state.crdt.reading:layers",
        "(field.version, key, field)",
        "(0, key, field)",
    ),
    Mutant(
        "fingerprint keeps the replaced document",
        f"{_ENTITY}.put",
        "= after - before",
        "= after",
    ),
    Mutant(
        "fingerprint keeps the replaced field",
        f"{_RULES_1}:apply_delta",
        "fields.hash_of(key) - before",
        "fields.hash_of(key)",
    ),
    Mutant(
        "duplicate check off by one",
        f"{_PARTITION}.apply_some",
        "(self.vector.get(origin, 0),)",
        "(self.vector.get(origin, 0) - 1,)",
    ),
    Mutant(
        "duplicates are applied again",
        f"{_PARTITION}.apply_some",
        "(self.vector.get(origin, 0),)",
        "(0,)",
    ),
    Mutant(
        "vector stays before a poison record",
        f"{_PARTITION}.apply_some",
        "self.vector[origin] = offset + 1",
        "self.vector[origin] = offset + (not outcome.rejected)",
    ),
    Mutant(
        "a bad change hides the rest of its batch",
        f"{_PARTITION}._apply_changes",
        "continue\n        is_newest",
        "break\n        is_newest",
    ),
    Mutant(
        "drift is not checked",
        "schemas.changes:check_change",
        "ahead_ms > DRIFT_MS_MAX",
        "ahead_ms > 1_000_000",
    ),
    Mutant(
        "cursors without what is not folded yet",
        f"{_APPENDER}.cursor",
        "max(self._cursors.get(origin, 0), self._state.vector.get(origin, 0))",
        "self._state.vector.get(origin, 0)",
    ),
    Mutant(
        "a fenced writer is never given up",
        f"{_LIFECYCLE}.lose",
        "self._on_lost(self._partition, error)",
        "pass",
    ),
    Mutant(
        "a failed writer is used again",
        f"{_LIFECYCLE}.lose",
        "self.enter(Phase.LOST)",
        "return",
    ),
    Mutant(
        "a chained patch against another base is applied",
        f"{_PARTITION}._as_put",
        "base.stamp != base_version",
        "base.stamp < 0",
    ),
    Mutant(
        "chained patches build on anybody's document",
        f"{_PARTITION}._as_put",
        "entity.bases.get((version.region, producer))",
        "next(iter(entity.bases.values()))",
    ),
    Mutant(
        "a bucket applies again what it holds",
        f"{_PARTITION}._is_in_bucket",
        "offset < self._ahead(entity_id).get(origin, 0)",
        "offset < 0",
    ),
    Mutant(
        "a bucket of which a part is missing counts",
        f"{_SNAPSHOT}:_newest_whole",
        "if len(group) == chunk_count",
        "if group",
        unmasked_by=_TORN_BUCKETS,
    ),
    Mutant(
        "a removal that came before what it removes is forgotten",
        f"{_FIELDS}:CausalField._contribute",
        "if write.version.offset >= self.removed_before(key):",
        "if write:",
    ),
    Mutant(
        "snapshots leave such removals out",
        f"{_RECORDS}:_typed_record",
        "field.removals_beyond(vector)",
        "()",
    ),
    Mutant(
        "an answer claims to be fresher than it is",
        f"{_PARTITION}.apply_some",
        "self.heard_ms[origin] = time_ms",
        "self.heard_ms[origin] = time_ms + 50",
    ),
    Mutant(
        "a record of a newer schema is passed over",
        f"{_PARTITION}.apply_some",
        "and (origin, offset) not in self.skipped",
        "and self.skipped is None",
    ),
    Mutant(
        "a discard removes what it has not seen",
        f"{_FIELDS}:CausalField._remove_seen",
        "slot.offset < before",
        "slot.offset >= 0",
    ),
    Mutant(
        "regions write over each other's counts",
        f"{_RULES_1}:Counter._apply",
        'key = ("", write.version.region)',
        'key = ("", "")',
    ),
    Mutant(
        "a write that names no type clears it",
        f"{_ENTITY}.note",
        "if entity_type and (",
        "if (",
    ),
    Mutant(
        "a deleted document is built on",
        f"{_PARTITION}._apply",
        'change["operation"] != "patch"',
        'change["operation"] == "put"',
    ),
    Mutant(
        "bases are never put off",
        f"{_BASES}.replace",
        "of_origin[:-BASES_MAX]",
        "of_origin[:0]",
    ),
    Mutant(
        "snapshots leave bases out",
        f"{_RECORDS}:entity_record",
        "list(_base_records(entity))",
        "[]",
    ),
    Mutant(
        "a range with a hole is accepted",
        f"{_REPLICATION}:replica_records",
        "or part.from_offset > cursor",
        "or part.from_offset < 0",
    ),
    Mutant(
        "records below the cursor are appended again",
        f"{_REPLICATION}:replica_records",
        "if offset >= cursor",
        "if offset >= 0",
    ),
    Mutant(
        "offsets are counted, not claimed",
        f"{_REPLICATION}:_fitting",
        "compress(records,",
        "compress([r._replace(offset=records[0].offset + n) for n, r in enumerate(records)],",
    ),
    Mutant(
        "the replica topic forgets the append time",
        f"{_REPLICATION}:replica_records",
        "headers, time_ms)",
        "headers, None)",
    ),
    Mutant(
        "manifest read after the buckets",
        f"{_SNAPSHOTS}._write",
        "NewRecord(MANIFEST_KEY, manifest, headers)",
        "NewRecord(MANIFEST_KEY, encode_manifest("
        "state.floor(), self._region, positions[REPLICA]), headers)",
    ),
    Mutant(
        "snapshots leave fields out",
        f"{_RECORDS}:entity_record",
        '"fields": registers',
        '"fields": []',
    ),
    Mutant(
        "window not reset in a new epoch",
        f"{_OUTBOUND}.begin_epoch",
        "self._encoder.reset()",
        "pass",
    ),
    Mutant(
        "credit is never asked for",
        f"{_OUTBOUND}.has_credit",
        "self.raw_bytes < self._credit_bytes",
        "self.raw_bytes >= 0",
    ),
    Mutant(
        "acknowledgements grant nothing",
        f"{_INBOUND}.acknowledge",
        "self._credit_bytes += sum(unit.raw_bytes for unit in units)",
        "pass",
    ),
    Mutant(
        "a read does not wait for what its token names",
        f"{_PARTITION}.lacking",
        "self.vector.get(r, 0) < offset",
        "self.vector.get(r, 0) < offset - 1",
    ),
    Mutant(
        "heartbeats carry an old digest",
        "streams.state.repair.digests:Gossip.digest",
        "return self._whole().to_record()",
        "found = self._whole(); return type(found)("
        "{p: d._replace(fingerprint=0) for p, d in found.partitions.items()}).to_record()",
    ),
)


@dataclass(frozen=True, slots=True)
class Control:
    """A seed that killed a mutant, to be run without that mutant."""

    simulation: Simulation
    seed: int
    unmasked_by: Mutant | None

    def run(self) -> AnyReport:
        """Run it."""
        with planted(self.unmasked_by):
            return self.simulation(self.seed)


@dataclass(frozen=True, slots=True)
class Verdict:
    """What became of one mutant; `killed_by` is empty when it survived."""

    mutant: Mutant
    killed_by: str
    seed: int
    seeds_needed: int


def hunt(mutant: Mutant, seeds: Iterable[int]) -> Verdict:
    """Run schedules with the bug until one finds it; its recorded seed, if among them, is first."""
    recorded = json.loads(_SEEDS.read_text()).get(mutant.name)
    count = 0
    seed = -1
    with planted(mutant):
        for count, seed in enumerate(sorted(seeds, key=lambda seed: seed != recorded), 1):
            if check := _simulation(mutant)(seed).check:
                return Verdict(mutant, check, seed, count)
            if mutant in GUARDS:  # another seed would only repeat its test
                break
    return Verdict(mutant, "", seed, count)


def record_seeds(verdicts: Iterable[Verdict]) -> None:
    """Write down the seed that killed each mutant, unless a hunt begins with it anyway."""
    seeds = {v.mutant.name: v.seed for v in verdicts if v.killed_by and v.seed > 1}
    _SEEDS.write_text(json.dumps(seeds, indent=2) + "\n")


def control_of(verdict: Verdict) -> Control:
    """Return the run that has to pass, or the mutant was not what the simulation noticed."""
    return Control(_simulation(verdict.mutant), verdict.seed, verdict.mutant.unmasked_by)


def _simulation(mutant: Mutant) -> Simulation:
    if mutant in GUARDS:
        return GUARDS[mutant]
    if mutant in LEAKING:
        return run_marks
    if mutant in SCRIPTED:
        return SCRIPTED[mutant]
    return run_mirror if mutant in MIRRORING else run_flow if mutant in FLOWING else run_schedule
