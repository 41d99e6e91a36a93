"""Assigns, recovers and revokes a node's partitions, and applies their records.

A partition's *owner* is the node that it is assigned to. A *recovery* loads its snapshot, and
replays the logs from there.
"""
