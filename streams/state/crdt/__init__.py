"""The CRDTs: fields, entities, and partitions with their version vectors. Pure.

A *CRDT*, a conflict-free replicated data type, is a value whose copies converge whatever the order
of the regions' changes.

A write is named by its region, partition, offset and index in its batch. A partition's *version
vector* is the next offset to apply of each region's log, so it is also the position of replication.
The *fingerprint* is a hash of all its entities.

Documents are JSON text inside Avro, which preserves every byte and takes far less CPU than a
generic Avro type.
"""
