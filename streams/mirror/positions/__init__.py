"""The positions and offset maps in `dwcp.mirror`, and the transactions that move them.

The position of partition q of a mirrored topic is stored in partition q modulo the partition count
of `dwcp.mirror`, its slot. Each record is mirrored exactly once because of these invariants:

1. Records and the position that they reach are committed in one transaction. Otherwise a kill
   between the two repeats or loses records. `PositionStore._transact`
2. A writer commits to a slot only under a claim, which fences all earlier writers but those of its
   own group generation, whose partitions are other ones. Otherwise the old and the new owner of a
   partition both write it. `PositionStore._claim`. Compaction may remove the later claim, so
   another writer's record under one of our keys fences us too. `connectors.kafka.producer.claims`
3. Positions are read up to the claim's own offset, not to the end that a broker tells: an open
   transaction or a replaced leader can make that too low. Otherwise the predecessor's last commit
   is missed and repeated. `PositionStore.claim`
4. A failed transaction ends the writer and all its claims, even if its caller was cancelled. A
   commit without an answer may have happened, and only a new claim finds out.
   `PositionStore._watching`, `PositionStore._shielded`
5. Each write continues the position that was read under the present claim. What was fetched for
   an older one may have been committed by another node since. `Committer._ready_to_write`
6. The rules are read after each claim. Otherwise a node that claims after the fence of a promotion
   writes behind the new producers' records. `Committer._load`
7. A node that was fenced opens no writer until its group has confirmed its assignment. Otherwise
   an expelled node and its successor fence each other for ever. `PositionStore._open_writer`

They hold while Kafka keeps what it has acknowledged. `target.checks` finds out when it has not.

A rule without transactions gives up the first two, and is mirrored at least once because of these:

8. A position is stored only after its records are acknowledged. So whichever writer stores the last
   one, fenced or not, it passes no record that the copy lacks. `AtomicWriter.append_some`
9. Before records are written, the stored position is the one that they continue, and says where
   they will stand: `Position.next_target`. Otherwise a kill leaves records that nobody can place,
   or that a later transactional writer takes for a sign of lost data. `Partition.next_write`
10. What stands beyond `next_target` is compared with the source before a partition starts, and so
    after each failed write. That only avoids repeats. `StartFinder._after_position`

Its positions share the transactions of the source's other rules. Only if there is no such rule,
or the cluster has no transactions, are they written without.
"""
