"""Creates mirror topics, and keeps their partitions, settings and ACLs in step with the source."""
