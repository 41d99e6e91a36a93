"""The consumer group of a region: its members, and the work assigned to each."""
