"""Copies topics between regions: whole record batches, each record once and in order.

The mirror knows nothing about what is inside of records. The target says which topics it wants and
from which offsets; the source follows them and ships their batches; the target appends them in a
transaction, together with the source offsets they reach to. After a crash of either side the
target begins where its last transaction ended.

A folder is a job; docs/internals/architecture.md shows how they fit together.
"""
