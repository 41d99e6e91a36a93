"""The target's end: starts and checks partitions, and commits the batches that arrive."""
