"""Commits the translated offsets of consumer groups here, and checks them for a failover."""
