"""Erasure: a durable request that every region carries out on all of its stores, and confirms.

A region *cuts* each partition of its own log when it carries a request out there. Its writes before
the cut are *stale*, and those from the cut on are *fresh*. A region *covers* another once it holds
nothing stale of that one, and can receive no more of it. A request is finished when every region
covers all. These invariants make that true:

1. A request is in `dwcp.settings` before it is acknowledged or passed on, and every region that has
   it passes it on. Otherwise it is lost with one node or region. `Ledger.save`, `Spreading`
2. What is known of a request only grows, and copies are joined. Otherwise a region that hears of it
   twice carries it out twice, and erases what was written anew. `Entry.join`
3. A cut is stored only after the deletes that go with it are durable, and once all earlier records
   are decided, converted and amended, and those of all partitions rerouted. Otherwise a crash or an
   open transaction leaves stale data behind a confirmation. `PartitionSweeper`, `Entry.unrouted`
4. A write is removed only if its region's cut shows it to be stale, or the request's region had it
   before the request, or its region is evicted without a cut. Otherwise a fresh add is lost for
   good. Each region removes it by itself, because residency may withhold the deletes. `Judge`
5. Stale data is removed by ordinary records, which mean the same in every release. Only where no
   record may name the entity, and regions do not compare it, is it dropped in place. `scrubbing`
6. A stale write, or the delete that removes it, may be later by the clock than a fresh one. So the
   fresh values are written again, in their first order, before such a record is stored here.
   Otherwise the merge rules drop them for good. Where residency keeps such a record from us, its
   region's report tells its time. `FreshGuard`, `stamps`, `Report.late_ms`
7. A region encrypts only under keys that it has made, and only it tells which of them are stale.
   Otherwise a fresh write loses its key. `Encryption._encrypt`, `KeySweeper`
8. A request is forgotten only after every region has seen it finished. Otherwise a copy without our
   confirmation could come back, and look new. `Entry.settled_ms`
9. A request names its subject only by a salted hash. `Fingerprint`
10. A table's input is cut before any partition is, and its earlier records of the subject never
    become rows. Otherwise a backlog brings the subject back as a fresh write. `TableInputs`

Where a log has lost records and uses their offsets again, its broker's times stand in for them, and
its region sweeps the partition once more. `Entry.after_loss`. Times also judge a copy that
the deletes of its origin cannot reach. `History.withheld`
"""
