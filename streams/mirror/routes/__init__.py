"""The ways from a source to a target: link, tunnel, fallback, or the source's Kafka directly."""
