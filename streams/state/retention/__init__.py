"""Lets nodes delete old changes in place of Kafka, which cannot tell what a snapshot holds."""
