"""The parts of security that use Kafka or a clock."""
