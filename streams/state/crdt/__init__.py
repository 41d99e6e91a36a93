"""The CRDTs: fields, entities, and partitions with their version vectors. Pure."""
