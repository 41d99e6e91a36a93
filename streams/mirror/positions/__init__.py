"""The positions and offset maps in `dwcp.mirror`, and the transactions that move them.

The position of partition q of a mirrored topic is stored in partition q modulo the partition count
of `dwcp.mirror`, its slot. Each record is mirrored exactly once because of these invariants:

1. Records and the position that they reach are committed in one transaction. Otherwise a kill
   between the two repeats or loses records. `PositionStore._transact`
2. A writer commits to a slot only under a claim, which fences all earlier writers but those of its
   own group generation, whose partitions are other ones. Otherwise the old and the new owner of a
   partition both write it. `PositionStore._claim`; `Claim.forbids` keeps it true under compaction
3. Positions are read up to the claim's own offset. The end that a broker tells may lie before an
   open transaction of another source's writer, or come from a leader that was replaced; the
   predecessor's last commit would be repeated. `PositionStore.claim`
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
"""
