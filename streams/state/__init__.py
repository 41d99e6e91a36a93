"""ASS, Asynchronous State Synchronization: entities as CRDTs, replicated through Kafka logs.

Each region appends to its own log, and applies the logs of all regions. Regions that have applied
the same records have the same entities, and no change is lost, because of these invariants:

1. Changes of different regions commute, and only its origin's log decides what a record means.
   Otherwise the order of arrival shows in the result. `Entity.apply`, `Converter`, `Amender`
2. Each origin's records are appended and applied in order, without holes. Otherwise the version
   vector covers a record that was never applied. `ReplicaAppender.append`, `next_step`
3. A record below the version vector, or below that of its bucket, changes nothing. Otherwise a
   replay or a second route increments a counter twice. `PartitionState.apply_some`
4. A link acknowledges only what is in `dwcp.replica.state`, and resumes from what is there.
   Otherwise a crash of the receiver loses records. `ReplicaWriter`, `ReplicaAppender.cursor`
5. A record of an unknown schema pauses its topic. Otherwise an older node skips what a newer one
   applies. `RunApplier._apply`
6. A manifest's offsets are read before the first bucket, and written after the last is durable.
   Otherwise a recovery skips changes that the buckets lack. `SnapshotStore._write`
7. No snapshot covers a record whose dead letter, conversion or amendment is not durable. Otherwise
   a crash loses it. `SnapshotTaker`, `Converter.settle`, `Amender.flush`, and
   `Detour.store_backlog` for a misplaced change
8. A new owner fences the previous one before it loads the snapshot, and a failed writer is not used
   again. Otherwise a zombie overwrites newer buckets. `PartitionManager.recover`, `Lifecycle.lose`
9. A tombstone is kept until no region can deliver an older write. Otherwise that write revives the
   entity in some regions. `PartitionState.collect`
10. A change is reviewed once, and before any record that reached its region after it. Otherwise it
    resets writes that it had not seen. `Amender.apply`, `RecordApplier._apply_own_first`
11. Whoever has applied a change also has its amendments, at least in the overlay. Otherwise readers
    get a document that nobody wrote. `PartitionState.shown`, `ReviewQueue.take`, `Previews`
12. No record is deleted that the next owner would read. Otherwise a region that was off for longer
    than the retention loses changes. `RetentionLifter`, `PartitionTrimmer`

They hold while Kafka keeps what it has acknowledged. `Maintenance.watch_logs` stops a partition
when it has not, and `ForkCheck` when only a peer can tell. Anti-entropy (`repair`) finds and
repairs entities that differ all the same.
"""
