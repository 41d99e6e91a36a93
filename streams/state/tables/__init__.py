"""Shared tables: a user's keyed topic becomes a key-space, and the merged rows a topic again.

Each node reads the whole input, and keeps the rows of its own state partitions. So the node that
stamps a row also holds its entity. Rows are ordinary late puts and deletes, which every release
merges by their stamps. These invariants make the later write win, exactly once:

1. Rows are committed with the input's offsets, by their partition's fenced writer. Otherwise a
   crash or a zombie loses or doubles them. `TablePartition.load`
2. A row is stamped only when all earlier rows of its partition are applied. Otherwise its stamp
   could fall below its key's previous one. `TablePartition.load`, `row_stamp`
3. A record that is too old for the merge rules carries its real hour in its stamp, and a snapshot's
   row the hour 0. A region whose later row it would replace writes that again first. `OldRowGuard`
4. No row is written before every partition's owner has found the key-space unused. Otherwise rows
   overwrite entities that are not ours. `Admission`
5. A row names the shapes of its key and value, which travel as entities. So a region can publish
   it without the input or its origin's registry. `ShapeCatalog`
6. A record is stamped above a row with a later time only if offsets prove that a producer appended
   it after that row was merged. Otherwise a backlog or a mirror's copy undoes later writes. `Looks`
7. A table keeps all tombstones for its first two weeks, and from then on asks before an old row
   whose key it lacks. Otherwise a forgotten delete's row returns in silence. `OldRowGate`
"""
