"""Schema Registry: gives the schema ids in records the values of the target's registry."""
