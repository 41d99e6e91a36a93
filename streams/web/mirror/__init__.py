"""The mirror's HTTP routes and metrics."""
