"""The audit log, the permissions that a node needs, and data residency."""
