"""Kafka's record batches and compression codecs, as bytes."""
