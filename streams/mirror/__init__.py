"""Copies topics between regions: whole record batches, each record once and in order.

The mirror knows nothing about what is inside of records. The target says which topics it wants and
from which offsets; the source follows them and ships their batches; the target appends them in a
transaction, together with the source offsets they reach to. After a crash of either side the
target begins where its last transaction ended.

===============  ===================================================================
module           holds
===============  ===================================================================
`rules`          which topics are mirrored, and what they are called here
`lag`            how far a target is behind, in records and seconds
`units`          what crosses the link: batches, through a zstd window if that pays
`offsets`        which offset of a copy a source offset became, and back
`groups`         consumer groups that change region: homes, and what speaks against a move
`io.source`      follows topics for one session with a node of another region
`io.target`      asks for topics and takes them in, within one session
`io.slots`       writers and positions of the partitions that this node owns
`io.peer_lags`   counts what other regions lack, also while they are away and after a restart
`io.group_sync`  carries committed offsets of consumer groups from their homes
`io.translator`  translates them, also where the offset map has holes
===============  ===================================================================
"""
