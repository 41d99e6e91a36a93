"""History: entities as they were at a time, and the undo of a prefix to that time.

The logs hold a week of changes, but `dwcp.snapshots` only the newest snapshot. So each owner now
and then writes a *checkpoint*, a whole snapshot of its partition, to `dwcp.history`. The past is
the last checkpoint before a time, with the writes up to that time applied by `PartitionState`.

The alternative was to put off the compaction of `dwcp.merged` for a day, and to read it up to a
time. That needs less code, but it fails where checkpoints do not:

=========================  ====================================  ================================
                           a longer `dwcp.merged`                checkpoints and a replay
=========================  ====================================  ================================
A takeover, a new reader   Read a day of every entity's writes   Read nothing more
Disk                       A whole entity for each write         See `checkpoints`
A peer's late write        Counts from its arrival               Counts from its own time
Counters and sets          Become plain values                   Stay what they are
An erasure                 Leaves that topic a day later         Leaves no later than the logs
`merged_topic: false`      No history                            No difference
A dump of the past         Reads one topic                       Replays changes, which is slower
=========================  ====================================  ================================

Checkpoints have a topic of their own, because every recovery reads all of `dwcp.snapshots`. Moving
one checkpoint forward instead of writing new ones would apply each change twice.

These invariants keep the past true:

1. A checkpoint serves only times from its end on. Otherwise it holds later writes. `Keeper`
2. It serves only while the partition has its *lineage*, which ends when entities change in a way
   that no log holds. Otherwise a replay lacks what a state transfer brought. `SnapshotLineage`
3. A time is served only once every region's log has arrived up to it. Otherwise a write from before
   it is missing, and an undo would remove that. `spans`
4. What was erased or dropped since is left out, and an erasure waits for an undo's append.
   Otherwise that append counts as a new write of the subject. `StateHistory`, `Undoer`
"""
