"""The applications' rights in two clusters: compared, granted, and fenced for a cutover."""
