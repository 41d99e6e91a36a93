"""Assigns, recovers and revokes a node's partitions, and applies their records."""
