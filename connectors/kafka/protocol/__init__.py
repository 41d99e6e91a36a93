"""Kafka's requests, responses and error codes, where aiokafka lacks them."""
