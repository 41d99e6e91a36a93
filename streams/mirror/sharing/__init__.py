"""Which node of the consumer group mirrors which partition."""
