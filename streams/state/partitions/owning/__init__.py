"""Recovers the partitions that are assigned to a node, takes their snapshots, and closes them."""
