"""Snapshots of partitions in the compacted topic `dwcp.snapshots`."""
