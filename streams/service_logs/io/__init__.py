"""Adapters of service logs: Kafka and other regions."""
